"""The package's logger."""

import logging
from functools import lru_cache

logger = logging.getLogger("featureops")


@lru_cache(maxsize=1_000)
def warn(message: str) -> None:
    """Logs a message unless it is among the latest 1,000."""
    logger.warning("featureops: %s", message)
