//! The public API of the crate `coordination` at 937869b.

items! {
    coordination: Action Answer Batch BatchOutcome Bytes Capacity Changes Collected Compare Content
        DEFAULT_SPACE Delete ETCD_SPACE Entry Error Event Field FieldPattern Found Get Grant Key
        LeaseChange LeaseId LeaseInfo Measure Mistake NAME Operation Outcome Position Preview Put
        Range Reply Request Revision Service Settings Sizes SpaceInfo SpaceOptions SpaceRequest
        Subject Taken Test Ticket Update Who key limits pattern session;
    coordination::limits: BYTES_PER_EXAMINED DEFAULT_ENTRY_BYTES DEFAULT_SPACE_BYTES
        ENTRY_COST_BYTES EXAMINED_IN_VAIN EXAMINED_PER_PREVIEW EXAMINED_PER_READ
        EXAMINED_PER_REQUEST FILTERED_PER_CHANGE HISTORY_BYTES HISTORY_CHANGES INDEXED_PREFIX_BYTES
        LEASES_PER_CLIENT LEASES_PER_PAGE MAX_DECODED_PARTS MAX_DEPTH MAX_ENTRY_BYTES MAX_FIELDS
        MAX_KEY_BYTES MAX_LISTED_CLIENTS MAX_MESSAGE_BYTES MAX_NAME_BYTES MAX_OPERATIONS
        MAX_REPLY_BYTES MAX_SPACES MAX_STEPS MAX_TESTS MAX_TTL_MS MIN_ENTRY_BYTES READ_BYTES
        SEGMENT_BYTES TOTAL_BYTES WAITING_BYTES_PER_CLIENT WAITS_PER_CLIENT WATCHES_PER_CLIENT;
    coordination::session: Call Executed Handle Input Loss Output RETRY_PAUSE Session Stop
        shortest_lease;
}

structs! {
    coordination::Batch: (tests then otherwise);
    coordination::Content: (value readers secret);
    coordination::Delete: (range limit old);
    coordination::Get: (range limit revision backwards resume keys_only);
    coordination::Put: (key numbered content lease old);
    coordination::Test: (range compare subject);
    coordination::SpaceOptions: (read add take administer owner_only bytes per_client drop_oldest);
    coordination::BatchOutcome: (passed outcomes);
    coordination::Changes: (events next more);
    coordination::Collected: (covers more open grants updates);
    coordination::Entry: (key value created changed version owner readers lease secret);
    coordination::Event: (at key new old);
    coordination::Found: (entries count uncounted next);
    coordination::Grant: (ticket lease revision outcome);
    coordination::LeaseInfo: (number created owner ttl_ms left_ms keys);
    coordination::Preview: (grants updates);
    coordination::Reply: (revision news next_expiry_us answer);
    coordination::SpaceInfo: (id name options revision oldest entries used_bytes);
    coordination::Update: (ticket changes);
    coordination::Position: (revision index);
    coordination::Settings: (creators max_entry_bytes);
    coordination::Ticket: (run number);
    coordination::Sizes: (segment_bytes history_changes page_bytes reply_bytes);
    coordination::session::Call: (0);
    coordination::session::Executed: (revision outcome);
    coordination::session::Handle: (0);
}

enums! {
    coordination::Compare: Equal NotEqual Less Greater;
    coordination::LeaseChange: Clear Keep Set(0);
    coordination::Operation: Get(0) Put(0) Delete(0) Batch(0);
    coordination::Subject: Value(0) Created(0) Changed(0) Version(0) Lease(0) Count(0) Readable(0)
        Takeable(0);
    coordination::Action: Use Read Add Take Administer Create Configure ReadEntry(0) TakeFrom(0)
        CompareSecret(0);
    coordination::Capacity: Space Share Service Spaces Leases Waits Watches WaitingBytes;
    coordination::Error: NoSpace(0) Denied(client action) Exists(0) NotFound(0) Expired(0)
        TooLarge(0 1) Full(0 1) TooOld(oldest) FutureRevision(asked current) Malformed(0);
    coordination::Measure: Request Reply Key Entry Operations Steps Depth Examined Ttl Clients
        Setting;
    coordination::Mistake: Encoding Fields(0) MixedTypes ChangedTwice(0) Name ZeroLease EntryLimit;
    coordination::Taken: Space(0) Lease(0) Ticket(0);
    coordination::Field: Bool(0) Int(0) Text(0) Bytes(0);
    coordination::Who: All Only(0);
    coordination::FieldPattern: Any Is(0) Between(0 1);
    coordination::Range: Key(0) Between(0 1) Under(0) Prefix(0) Pattern(0);
    coordination::Answer: Done Batch(0) Pending Collected(0) Cancelled(0) Changes(0) Lease(0)
        Leases(leases more) Space(0) Spaces(spaces more) Settings(0);
    coordination::Outcome: Get(0) Put(number old) Delete(deleted old) Batch(0);
    coordination::Request: Space(0 1) Tick Collect(run after) Cancel(ticket give_back) Spaces(after)
        Settings(0);
    coordination::SpaceRequest: Batch(0) Wait(ticket lease tests then)
        Watch(ticket lease range after old) Changes(range from old) Forget(0) Lease(number ttl_ms)
        Keep(0) End(0) ShowLease(number keys) Leases(after) Create(0) Change(0) Show Delete;
    coordination::session::Input: Lease(lease space ttl) End(0) GiveUp(0) Wait(id lease tests then)
        Watch(id lease range from old) Cancel(id give_back) Replied(call order reply)
        Failed(call maybe_ordered) RequestsLost News(0) Timer;
    coordination::session::Loss: NotRenewed Gone Ended Unanswered Refused(0);
    coordination::session::Output: Send(call request) Valid(lease number until) Lost(lease why)
        Ended(lease confirmed) Started(id revision) Granted(id done) Changes(id events next)
        Stopped(id why);
    coordination::session::Stop: Cancelled GivenBack(0) Refused(0) NotOrdered LeaseLost Late(0)
        Unknown;
}

methods! {
    coordination::Batch: when;
    coordination::Put: leased;
    coordination::Key: fields field_count size as_bytes from_bytes;
    coordination::SpaceOptions: open_to share;
    coordination::Who: NOBODY includes;
    coordination::Range: ALL contains;
    coordination::Changes: complete;
    coordination::Preview: encode decode;
    coordination::Reply: encode decode;
    coordination::Position: after;
    coordination::Request: encode decode validate;
    coordination::Service: with_sizes clock_us has_lease;
    coordination::session::Executed: has_deleted;
    coordination::session::Session: new number_leases_from step next_deadline;
}
