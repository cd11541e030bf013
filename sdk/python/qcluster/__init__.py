"""The import that programs written for QCluster use."""

from quorate.qcluster import StandaloneQCluster as QCluster

__all__ = ["QCluster"]
