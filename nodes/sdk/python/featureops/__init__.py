"""OpenFeature provider for featureops, with outcome tracking."""

from .provider import FeatureOpsProvider

__all__ = ["FeatureOpsProvider"]
