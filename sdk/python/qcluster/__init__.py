"""The import that programs written for QCluster use."""

from quorate import QCluster

__all__ = ["QCluster"]
