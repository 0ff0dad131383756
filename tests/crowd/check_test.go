package main

import (
	"fmt"
	"testing"
	"time"
)

const s = time.Second

func put(key, value string, lease int64) Operation {
	return Operation{Kind: "put", Keys: Keys{Key: key}, Value: value, Lease: lease}
}

func get(key string, revision int64) Operation {
	return Operation{Kind: "get", Keys: Keys{Key: key}, Revision: revision}
}

func remove(key string) Operation { return Operation{Kind: "delete", Keys: Keys{Key: key}} }

func call(start Time, outcome Outcome, revision int64, then ...Operation) Call {
	return Call{User: member, Start: start, End: start + s/2, Then: then, Outcome: outcome,
		Revision: revision, Succeeded: true, Results: make([]Result, len(then))}
}

func found(entry Entry) []Result { return []Result{{Entries: []Entry{entry}, Count: 1}} }

func told(at Time, events ...Event) Answer {
	return Answer{At: at, Revision: events[len(events)-1].Modified, Events: events}
}

var (
	a2     = Entry{"/k/a", "1", 2, 2, 1, 0}
	a3     = Entry{"/k/a", "2", 2, 3, 2, 0}
	b3     = Entry{"/k/b", "3", 3, 3, 1, 0}
	a4     = Entry{"/k/a", "4", 2, 4, 3, 0}
	b5     = Entry{Key: "/k/b", Modified: 5}
	holder = Entry{"/lock/1", "", 6, 6, 1, 1}
	twin   = Entry{"/twin", "5", 6, 6, 1, 1}
	waiter = Entry{"/lock/2", "", 7, 7, 1, 2}
)

// The indices of the calls in the good history.
const (
	firstPut = iota
	swap
	read
	unansweredPut
	deleteB
	firstLock
	secondLock
	readOfThePast
	compactedRead
	trespassing
	readAfterExpiry
)

// The indices of its watches.
const (
	withPrevious = iota
	resumed
	onlyDeletes
	tooOld
	fromNow
)

func goodHistory() *History {
	h := &History{Base: 1, Watches: goodWatches()}
	h.Log = [][]Event{{{Entry: a2}}, {{Entry: a3}, {Entry: b3}}, {{Entry: a4}},
		{deletion("/k/b", 5)}, {{Entry: holder}, {Entry: twin}}, {{Entry: waiter}},
		{deletion("/lock/1", 8), deletion("/twin", 8)}}
	h.Calls = []Call{
		firstPut:        call(1*s, answered, 2, put("/k/a", "1", 0)),
		swap:            call(2*s, answered, 3, put("/k/a", "2", 0), put("/k/b", "3", 0)),
		read:            call(3*s, answered, 3, get("/k/a", 0)),
		unansweredPut:   call(4*s, unknown, 0, put("/k/a", "4", 0)),
		deleteB:         call(5*s, answered, 5, remove("/k/b")),
		firstLock:       call(6*s, answered, 6, put("/lock/1", "", 1), put("/twin", "5", 1)),
		secondLock:      call(7*s, answered, 7, put("/lock/2", "", 2)),
		readOfThePast:   call(8*s, answered, 7, get("/k/a", 2)),
		compactedRead:   call(11*s, compacted, 0, get("/k/a", 2)),
		trespassing:     call(1*s, denied, 0, get("/none", 0)),
		readAfterExpiry: call(13*s, answered, 8, get("/lock/1", 0)),
	}
	h.Calls[swap].If = []Comparison{{Key: "/k/a", Revision: 2}}
	h.Calls[read].Results = found(a3)
	h.Calls[deleteB].Results[0].Count = 1
	h.Calls[readOfThePast].Results = found(a2)
	h.Calls[trespassing].User = stranger
	h.Compactions = []Compaction{{Start: 9 * s, End: 10 * s, Revision: 3}}
	h.Leases = map[int64]*Lease{
		1: {Promised: 12 * s, Revoked: never, Missed: never},
		2: {Promised: 30 * s, Revoked: never, Missed: never, Kept: true, TTL: 30 * s},
	}
	h.Holds = []Hold{
		{Lock: "/lock", Key: "/lock/1", Lease: 1, Start: 7 * s, End: never, Revision: 7},
		{Lock: "/lock", Key: "/lock/2", Lease: 2, Start: 13 * s, End: 15 * s, Revision: 8},
	}
	h.Wins = []Win{{URL: "front", Name: "/lock", Lease: 2, Holder: 1, At: 13 * s}}
	h.Calms = []Period{{s, 600 * s}}
	return h
}

func goodWatches() []*Watch {
	keys := prefix("/k/")
	return []*Watch{
		withPrevious: {Keys: keys, From: 2, WithPrevious: true, Awaited: 7, Answers: []Answer{
			told(2*s, Event{Entry: a2}),
			told(3*s, Event{a3, false, &a2}, Event{Entry: b3}),
			told(6*s, Event{a4, false, &a3}, Event{b5, true, &b3}),
			{At: 8 * s, Revision: 7},
		}},
		resumed: {Keys: keys, Start: 11 * s, From: 3, Fragments: true, Answers: []Answer{
			{At: 12 * s, Revision: 3, Events: []Event{{Entry: a3}}, Fragment: true},
			told(12*s, Event{Entry: b3}, Event{Entry: a4}),
		}},
		onlyDeletes: {Keys: keys, From: 2, NoPut: true,
			Answers: []Answer{told(6*s, deletion("/k/b", 5))}},
		tooOld: {Keys: keys, Start: 11 * s, From: 2,
			Answers: []Answer{{At: 12 * s, Compacted: 3}}},
		fromNow: {Keys: keys, Start: 3 * s, Created: 3*s + s/2, From: 4, Awaited: 3},
	}
}

func answer(h *History, index int) *Answer { return &h.Watches[withPrevious].Answers[index] }

// addWrites adds one write in each second, while lease 2 has its key.
func addWrites(h *History, count int, each Time) {
	for i := 0; i < count; i++ {
		key := fmt.Sprint("/more/", i)
		revision := h.lastRevision() + 1
		write := call(Time(20+i)*s, answered, revision, put(key, key, 0))
		write.End = write.Start + each
		h.Calls = append(h.Calls, write)
		h.appendToLog([]Event{{Entry: Entry{key, key, revision, revision, 1, 0}}})
	}
}

func revoke(lease *Lease, at Time) {
	lease.Revoked = at
	lease.RevokeAnswered = at + s/4
}

// winLate ends the holder's lease at 12 s and the waiter's at 16 s. The waiter wins at 20 s.
func winLate(pauses ...Pause) func(h *History) {
	return func(h *History) {
		h.Leases[2].Kept = false
		revoke(h.Leases[2], 16*s)
		h.appendToLog([]Event{deletion("/lock/2", 9)})
		h.Wins[0].At = 20 * s
		h.Pauses = pauses
	}
}

const (
	timedOut   = "etcdserver: request timed out"
	noLease    = "etcdserver: requested lease not found"
	noRight    = "etcdserver: permission denied"
	noToken    = "etcdserver: invalid auth token"
	noRevision = "etcdserver: mvcc: required revision has been compacted"
)

// fail adds a call that fails after a second, long before its deadline.
func fail(start Time, message string, failure Failure) func(h *History) {
	failure.Period = Period{start, start + s}
	failure.Deadline = start + callTimeout
	failure.Message = message
	return func(h *History) { h.Failures = append(h.Failures, failure) }
}

// timeOut adds a call that fails at its deadline.
func timeOut(start, deadline Time, failure Failure) func(h *History) {
	failure.Period = Period{start, deadline}
	failure.Deadline = deadline
	failure.Message = timedOut
	return func(h *History) { h.Failures = append(h.Failures, failure) }
}

// These come close to breaking a rule.
var harmless = map[string]func(h *History){
	"nothing":                       func(h *History) {},
	"a revoke":                      func(h *History) { revoke(h.Leases[1], 12*s) },
	"a read beside a revoke":        func(h *History) { revoke(h.Leases[1], 8*s-s/8) },
	"an unanswered revoke":          func(h *History) { h.Leases[2].Revoked = 12 * s },
	"a lease that is a little late": func(h *History) { addWrites(h, 35, s/2) },
	"a late lease in an outage":     func(h *History) { addWrites(h, 50, 3*s) },
	"a renewed lease": func(h *History) {
		addWrites(h, 50, s/2)
		h.Leases[2].Renewed = 45 * s
	},
	"an unanswered renewal": func(h *History) {
		addWrites(h, 50, s/2)
		h.Leases[2].OpenRenewals = 1
	},
	"silence after a compaction": func(h *History) { h.Watches[tooOld].Awaited = 8 },
	"a write beside a new watch": func(h *History) { h.Watches[fromNow].Start = s },

	"a late win":                              winLate(),
	"a pause after the waiter may have read":  winLate(Pause{"front", Period{13 * s, 19 * s}}),
	"a pause before the waiter may have read": winLate(Pause{"front", Period{11 * s, 16 * s}}),
	"a pause of another front end":            winLate(Pause{"other", Period{11 * s, 19 * s}}),
	"a pause that the waiter's lease outlasts": func(h *History) {
		h.Pauses = []Pause{{"front", Period{11 * s, 12 * s}}}
	},

	"a failure that begins in a fault": fail(s/2, timedOut, Failure{}),
	"a failure that ends in a fault":   timeOut(590*s, 610*s, Failure{}),
	"a denied stranger":                fail(2*s, noRight, Failure{User: stranger}),
	"an old token":                     fail(400*s, noToken, Failure{}),
	"a compacted revision":             fail(11*s, noRevision, Failure{Revision: 2}),
	"an expired lease":                 fail(12*s, noLease, Failure{Lease: 1}),
	"an impatient caller":              timeOut(2*s, 3*s, Failure{}),
	"a stream's deadline":              timeOut(2*s, 22*s, Failure{IsStream: true}),
	"a lock that is taken":             timeOut(6*s, 26*s, Failure{Queue: "/lock", Lease: 2}),
	"a revoked waiter": func(h *History) {
		h.Leases[2].Revoked = 16 * s
		fail(16*s-s/2, sessionExpired, Failure{Lease: 2})(h)
	},
}

// By rule, the ways to break it.
var spoilers = map[string]map[string]func(h *History){
	"linearizable": {
		"a wrong value": func(h *History) { h.Calls[read].Results = found(a2) },
		"a stale read": func(h *History) {
			h.Calls[read].Revision = 2
			h.Calls[read].Results = found(a2)
		},
		"a read of a write that has not begun": func(h *History) {
			h.Calls[read].Revision = 4
			h.Calls[read].Results = found(a4)
		},
		"a wrong past":       func(h *History) { h.Calls[readOfThePast].Results = found(a4) },
		"a wrong comparison": func(h *History) { h.Calls[swap].If[0].Revision = 1 },
		"a lost write":       func(h *History) { h.Calls[firstPut].Then[0].Value = "lost" },
		"writes out of turn": func(h *History) { h.Calls[firstPut].Start = 3 * s },
		"half a transaction": func(h *History) { h.Log[1] = h.Log[1][:1] },
		"a shared revision":  func(h *History) { h.Calls = append(h.Calls, h.Calls[deleteB]) },
		"a vanishing key":    func(h *History) { h.appendToLog([]Event{deletion("/k/a", 9)}) },
		"a stranger's write": func(h *History) { h.Calls[unansweredPut].User = stranger },
		"a watch from now skips a later write": func(h *History) {
			h.Watches[fromNow].From = 6
		},
		"a write that runs twice": func(h *History) {
			h.appendToLog([]Event{{Entry: Entry{"/k/a", "4", 2, 9, 4, 0}}})
		},
	},
	"durable": {
		"a lost revision":         func(h *History) { h.Log = h.Log[:6] },
		"a watch from the future": func(h *History) { h.Watches[fromNow].From = 10 },
	},
	"from now": {"a stale header": func(h *History) { h.Watches[fromNow].From = 3 }},
	"live": {
		"no answer":      func(h *History) { h.Watches[fromNow].Awaited = 4 },
		"no more events": func(h *History) { h.Watches[resumed].Awaited = 5 },
		"no progress":    func(h *History) { h.Watches[withPrevious].Awaited = 8 },
		"no last fragment": func(h *History) {
			h.Watches[resumed].Awaited = 3
			h.Watches[resumed].Answers = h.Watches[resumed].Answers[:1]
		},
	},
	"revoke": {
		"it deletes nothing": func(h *History) { revoke(h.Leases[2], 12*s) },
		"it deletes later":   func(h *History) { revoke(h.Leases[1], 7*s) },
	},
	"lease ends late": {
		"never": func(h *History) { addWrites(h, 50, s/2) },
		"at last": func(h *History) {
			addWrites(h, 50, s/2)
			h.appendToLog([]Event{deletion("/lock/2", h.lastRevision()+1)})
		},
	},
	"rights": {
		"a stranger reads":   func(h *History) { h.Calls[read].User = stranger },
		"a member is denied": func(h *History) { h.Calls[trespassing].User = member },
	},
	"exclusion": {
		"two holders":              func(h *History) { h.Holds[1].Start = 11 * s },
		"a holder out of its turn": func(h *History) { h.Holds[1].Revision = 7 },
	},
	"waiter": {
		"both leases end in a pause": winLate(Pause{"front", Period{11 * s, 19 * s}}),
		"the holder is still there":  func(h *History) { h.Wins[0].At = 11 * s },
		"its lease ends first": func(h *History) {
			h.Log[6] = []Event{deletion("/lock/2", 8)}
			h.appendToLog([]Event{deletion("/lock/1", 9), deletion("/twin", 9)})
		},
	},
	"available": {
		"an early time-out":    fail(4*s, timedOut, Failure{}),
		"no answer":            timeOut(4*s, 24*s, Failure{}),
		"a broken stream":      fail(4*s, "EOF", Failure{IsStream: true}),
		"a denied member":      fail(2*s, noRight, Failure{User: member}),
		"a new token":          fail(2*s, noToken, Failure{}),
		"a kept revision":      fail(11*s, noRevision, Failure{Revision: 3}),
		"a compacted present":  fail(11*s, noRevision, Failure{}),
		"the first compaction": fail(9*s, noRevision, Failure{Revision: 2}),
		"a living waiter":      fail(12*s, sessionExpired, Failure{Lease: 2}),
		"a lock that is free":  timeOut(7*s, 47*s, Failure{Queue: "/lock", Lease: 2}),
		"the first revoke": func(h *History) {
			h.Leases[2].Revoked = 16 * s
			fail(16*s, noLease, Failure{Lease: 2})(h)
		},
	},
	"lease ends early": {
		"its keys go":       func(h *History) { h.Leases[1].Promised = 14 * s },
		"its renewal fails": func(h *History) { h.Leases[2].Missed = 29 * s },
	},
	"lease is lost":             {"it expires": func(h *History) { h.Leases[1].Kept = true }},
	"keys end with their lease": {"one stays": func(h *History) { h.Log[6] = h.Log[6][:1] }},
	"ordered": {
		"in an answer": func(h *History) {
			answer(h, 2).Events = []Event{{b5, true, &b3}, {a4, false, &a3}}
		},
		"across answers": func(h *History) { answer(h, 3).Events = answer(h, 0).Events },
	},
	"unique": {
		"an event repeats": func(h *History) { answer(h, 3).Events = answer(h, 2).Events[1:] },
	},
	"reliable": {
		"a gap":            func(h *History) { answer(h, 2).Events = answer(h, 2).Events[1:] },
		"a gap in the log": func(h *History) { h.Log[5] = nil },
	},
	"atomic": {
		"a split revision":   func(h *History) { h.Watches[resumed].Answers[0].Fragment = false },
		"unwanted fragments": func(h *History) { h.Watches[resumed].Fragments = false },
	},
	"resumable": {
		"too early": func(h *History) { h.Watches[resumed].From = 4 },
		"too late": func(h *History) {
			h.Watches[resumed].Answers = h.Watches[resumed].Answers[1:]
		},
	},
	"bookmarkable": {
		"progress passes an event": func(h *History) { answer(h, 2).Events = nil },
		"progress goes back":       func(h *History) { answer(h, 3).Revision = 4 },
	},
	"genuine": {
		"a false value":   func(h *History) { answer(h, 0).Events[0].Value = "false" },
		"a false version": func(h *History) { answer(h, 1).Events[0].Version = 1 },
	},
	"prev_kv": {
		"wrong":        func(h *History) { answer(h, 2).Events[0].Previous = &a2 },
		"missing":      func(h *History) { answer(h, 1).Events[0].Previous = nil },
		"of a new key": func(h *History) { answer(h, 0).Events[0].Previous = &a2 },
		"unwanted":     func(h *History) { h.Watches[withPrevious].WithPrevious = false },
	},
	"filters": {
		"a put":       func(h *History) { h.Watches[resumed].NoPut = true },
		"a delete":    func(h *History) { h.Watches[onlyDeletes].NoDelete = true },
		"another key": func(h *History) { h.Watches[resumed].Keys = Keys{Key: "/k/a"} },
	},
	"compaction": {
		"an invented one":     func(h *History) { h.Watches[tooOld].Answers[0].Compacted = 4 },
		"a needless end":      func(h *History) { h.Watches[tooOld].From = 3 },
		"a watch is not told": func(h *History) { h.Watches[resumed].From = 2 },
		"a needless refusal":  func(h *History) { h.Calls[compactedRead].Then[0].Revision = 3 },
		"a read is not told":  func(h *History) { h.Calls[readOfThePast].Start = 11 * s },
	},
}

func TestAGoodHistoryPasses(t *testing.T) {
	for name, change := range harmless {
		history := goodHistory()
		change(history)
		if violations := check(history); len(violations) > 0 {
			t.Errorf("with %s: %v", name, violations)
		}
	}
}

func TestEachRuleNoticesASpoiledHistory(t *testing.T) {
	for rule, ways := range spoilers {
		for way, spoil := range ways {
			t.Run(rule+"/"+way, func(t *testing.T) {
				history := goodHistory()
				spoil(history)
				violations := check(history)
				for _, violation := range violations {
					if violation.rule == rule {
						return
					}
				}
				t.Fatalf("the checker has found only %v", violations)
			})
		}
	}
}
