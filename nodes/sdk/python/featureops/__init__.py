"""OpenFeature provider for featureops, with outcome tracking."""

from pkgutil import extend_path

from .file_provider import FeatureOpsFileProvider
from .provider import FeatureOpsProvider

# Code that is generated from the .proto files is in `featureops.v1`, in a folder of the application.
__path__ = extend_path(__path__, __name__)

__all__ = ["FeatureOpsFileProvider", "FeatureOpsProvider"]
