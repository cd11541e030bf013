"""Election, locks, discovery and job workers for programs beside a Quorate cluster. Needs only Python."""

from .client import Client, Error, NotFound, Refused, Unavailable
from .qcluster import QCluster
from .resolver import Endpoint, Resolver
from .session import Leader, Session
from .worker import Attempt, Worker

__all__ = [
    "Attempt", "Client", "Endpoint", "Error", "Leader", "NotFound", "QCluster",
    "Refused", "Resolver", "Session", "Unavailable", "Worker",
]
