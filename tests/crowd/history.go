// What the crowd has asked and heard. The recorder writes it, and the checker reads it.

package main

import "time"

// Time counts from the start of the run, on one monotonic clock.
type Time = time.Duration

const never = Time(1<<63 - 1)

type Period struct{ Start, End Time }

func (p Period) covers(other Period) bool { return p.Start <= other.Start && other.End <= p.End }

type History struct {
	// The revision of the empty store.
	Base int64
	// The events of each later revision, as one watcher has heard them. The checker does not trust
	// them: calls must explain each one.
	Log         [][]Event
	Calls       []Call
	Compactions []Compaction
	Watches     []*Watch
	Leases      map[int64]*Lease
	Holds       []Hold
	Wins        []Win
	Pauses      []Pause
	Failures    []Failure
	// The periods without a fault.
	Calms []Period
}

func (h *History) lastRevision() int64 { return h.Base + int64(len(h.Log)) }

func (h *History) eventsAt(revision int64) []Event { return h.Log[revision-h.Base-1] }

// Entry is a key with its value. A deleted one has only Key and Modified.
type Entry struct {
	Key, Value                        string
	Created, Modified, Version, Lease int64
}

func (e Entry) exists() bool { return e.Version > 0 }

type Event struct {
	Entry
	Deleted  bool
	Previous *Entry
}

// Keys is a range. Without End, it is one key.
type Keys struct{ Key, End string }

func (k Keys) contain(key string) bool { return key == k.Key || (key > k.Key && key < k.End) }

type Outcome string

const (
	answered  Outcome = "answered"
	denied    Outcome = "denied"
	compacted Outcome = "compacted"
	// It may take effect once, at any time after its start.
	unknown Outcome = "unknown"
)

// Call is a transaction. A plain put, range or delete has one operation in Then.
type Call struct {
	User       string
	Start, End Time
	If         []Comparison
	Then, Else []Operation
	Outcome    Outcome
	Revision   int64
	Succeeded  bool
	Results    []Result
}

// Comparison holds if the key was last modified, or else created, at that revision.
type Comparison struct {
	Key        string
	OfCreation bool
	Revision   int64
}

type Operation struct {
	// "get", "put" or "delete".
	Kind string
	Keys
	Value                       string
	Lease                       int64
	WithPrevious, Serializable  bool
	Revision, Limit, MaxCreated int64
	// 1 sorts the oldest key first, and -1 the newest.
	ByCreation int64
}

type Result struct {
	// What was read, or what a write has replaced.
	Entries []Entry
	Count   int64
	More    bool
}

type Compaction struct {
	// End is never unless it has succeeded.
	Start, End Time
	Revision   int64
}

// Watch lasts no longer than its stream. Resuming makes a new one.
type Watch struct {
	URL   string
	Start Time
	Keys
	// The first revision that it covers.
	From                                     int64
	WithPrevious, NoPut, NoDelete, Fragments bool
	Answers                                  []Answer
	// For a watch from the present: when the answer came whose header has given From. Otherwise 0.
	Created Time
	// Its program has kept the stream open for it to reach this revision. 0 if the stream broke.
	Awaited int64
}

// Answer tells of progress if it has neither events nor Compacted.
type Answer struct {
	At                  Time
	Revision, Compacted int64
	Events              []Event
	Fragment            bool
}

type Lease struct {
	// It must last until then: its time, from when its last answered renewal or grant was sent.
	Promised Time
	// When its owner began to revoke it, and when an answer first said that it was gone.
	Revoked, Missed Time
	// When a revoke was answered, or 0.
	RevokeAnswered Time
	// Its time, and when its grant or a renewal was last answered.
	TTL, Renewed Time
	// Its renewals without an answer. They may take effect at any time.
	OpenRenewals int
	// Its owner renews it throughout the run.
	Kept bool
}

// Hold lasts from the answer that gave the lock until its holder began to release it.
type Hold struct {
	Lock, Key  string
	Lease      int64
	Start, End Time
	// The revision of a read that the holder made meanwhile, or 0.
	Revision int64
}

// Win is the success of a Lock or Campaign that had to wait.
type Win struct {
	URL, Name string
	// Its own lease, and that of the key ahead. That key goes only with its lease.
	Lease, Holder int64
	At            Time
}

// Pause is a period throughout which a front end stood still. Its waiters were idle before.
type Pause struct {
	URL string
	Period
}

// Failure is a call or a stream that has ended with an error.
type Failure struct {
	Method, Message, User string
	Period
	Deadline Time
	IsStream bool
	// Its first key, or the name of the lock or election for which it has waited.
	Key, Queue string
	// The lease and the old revision that it needs, or 0.
	Lease, Revision int64
}
