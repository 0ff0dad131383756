//! The public API of the crate `coordinator` at 937869b.

items! {
    coordinator: BadLine Change Coordinator Database ForeignEntry FromReplica Input Member Obstacle
        Options Output Reason ReplicaId Role Run ToReplica View limits;
    coordinator::limits: MAX_ID_BYTES MAX_LINE_BYTES MAX_REPLICAS MAX_UNANSWERED MAX_UNREAD_LINES;
}

structs! {
    coordinator::Options: (lease ttl fence shared_storage);
}

enums! {
    coordinator::Change: Read Join(0 1) AdmitSelf(0 1) Elect(0) Record(writer admitted current);
    coordinator::Role: Stopped Copier Writer;
    coordinator::Input: Message(0) Renewed(0) Changed Answer(0) Fenced Timer;
    coordinator::Obstacle: EarlierRun(0) Writer(0) Stale(0);
    coordinator::Output: Tell(0) Ask(0) Fence(0) KillAt(0) Waiting(0) Close(0);
    coordinator::Reason: NotRenewed Removed Full SecondBooted StrayAck;
    coordinator::BadLine: TooLong Encoding Unknown(0) Id(0);
    coordinator::FromReplica: Booted(0) Ack(0);
    coordinator::ToReplica: MakeCopier MakeWriter(0) Booted(0) Failed(0);
}

methods! {
    coordinator::Database: new range batch view;
    coordinator::Coordinator: new close_at kill_at step;
    coordinator::FromReplica: parse;
    coordinator::ReplicaId: as_str;
}
