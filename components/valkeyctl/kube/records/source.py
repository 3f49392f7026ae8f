"""What an instance that replicates a source has of that source's data. The status ConfigMap stores it (ADR 27)."""

from dataclasses import dataclass, field

from valkeyctl.kube.records.serialization import JSON_KEY


@dataclass(frozen=True, kw_only=True)
class SourceRecord:
    """The position of the instance's data. A full sync may replace that data only with a continuation of it.

    The agent of the designated replica updates the record. `pulumi up` writes it to fence the instance, and to consent
    to the loss of its data. Times are Unix times on the instance's own nodes, or 0 if the event is not recorded.

    Attributes:
        replication_id: The replication stream of the data, or "" if it is unknown, so that nothing continues it.
        offset: An offset in that stream that the data has reached.
        was_primary: The instance itself accepted the last writes, so the source must have all of them.
        awaits_promotion: The fence is for a switchover, and the source is not a primary yet.
        is_committed: The fence has allowed a waiting promotion of the source to proceed, so it cannot be canceled.
        heard_at: When the source last responded with a continuation of the data.
        current_at: The latest time up to which the instance has all writes of the source.
    """

    replication_id: str = field(default="", metadata={JSON_KEY: "replicationId"})
    offset: int = 0
    was_primary: bool = field(default=False, metadata={JSON_KEY: "wasPrimary"})
    awaits_promotion: bool = field(default=False, metadata={JSON_KEY: "awaitsPromotion"})
    is_committed: bool = field(default=False, metadata={JSON_KEY: "isCommitted"})
    heard_at: float = field(default=0.0, metadata={JSON_KEY: "heardAt"})
    current_at: float = field(default=0.0, metadata={JSON_KEY: "currentAt"})

    @property
    def is_fencing(self) -> bool:
        """Whether `pulumi up` has begun to fence the instance, and has not recorded its final position."""
        return self.was_primary and not self.replication_id

    @property
    def promotion_token(self) -> str:
        """The value with which the other instance may be promoted, or "" unless this one waits for that."""
        return f"{self.replication_id}:{self.offset}" if self.awaits_promotion and self.replication_id else ""
