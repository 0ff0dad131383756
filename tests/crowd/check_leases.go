// The rules for leases and locks.

package main

import (
	"sort"
	"time"
)

// Hosts measure leases by the raw clock, whose rate may differ a little from that of ours.
const clockError = 50 * time.Millisecond

// A lease may outlast its time by this much service, since a change of the sequencer prolongs it.
const lateness = 15 * time.Second

// checkLeases takes the revisions that no call has made. Each must be the end of one lease.
func (c *checker) checkLeases(revisions []int64) {
	ends := map[int64]int64{}
	for _, revision := range revisions {
		events := c.eventsAt(revision)
		id := c.get(events[0].Key, revision-1).Lease
		isEnd := c.Leases[id] != nil && ends[id] == 0
		for _, event := range events {
			isEnd = isEnd && event == deletion(event.Key, revision) &&
				c.get(event.Key, revision-1).Lease == id
		}
		if isEnd {
			ends[id] = revision
		} else {
			c.report("linearizable", "nothing has caused revision %d: %+v", revision, events)
		}
	}
	for id, lease := range c.Leases {
		gone := lease.Missed
		if ends[id] > 0 {
			gone = earlier(gone, c.seen[ends[id]])
		}
		if gone < lease.certainUntil() {
			c.report("lease ends early", "lease %x was gone at %v: %+v", id, gone, *lease)
		} else if lease.Kept && gone != never {
			c.report("lease is lost", "lease %x was gone at %v: %+v", id, gone, *lease)
		}
	}
	for _, versions := range c.versions {
		for i, entry := range versions {
			end := ends[entry.Lease]
			if end > 0 && (i+1 == len(versions) || versions[i+1].Modified > end) {
				c.report("keys end with their lease", "%+v outlasts revision %d", entry, end)
			}
		}
	}
}

// checkLateKeys looks for calls that ran while a lease that should have ended still had keys.
func (c *checker) checkLateKeys() {
	for id, last := range c.lastRevisionsWithKeys() {
		lease := c.Leases[id]
		// Leases stand still in an outage. So a second counts only if it had a prompt write.
		served := map[Time]bool{}
		for i := range c.Calls {
			call := &c.Calls[i]
			if call.Revision > last || call.Outcome != answered || call.Then[0].Serializable {
				continue
			}
			if lease.RevokeAnswered > 0 && call.Start > lease.RevokeAnswered {
				c.report("revoke", "lease %x still has keys for %+v: %+v", id, *call, *lease)
				break
			}
			if call.Start > lease.Renewed && call.End < call.Start+time.Second && call.wrote() {
				served[call.Start.Truncate(time.Second)] = true
			}
		}
		if lease.OpenRenewals == 0 && Time(len(served))*time.Second > lease.TTL+lateness {
			c.report("lease ends late", "lease %x has lasted %d s: %+v", id, len(served), *lease)
		}
	}
}

// lastRevisionsWithKeys is by lease.
func (c *checker) lastRevisionsWithKeys() map[int64]int64 {
	last := map[int64]int64{}
	for _, versions := range c.versions {
		for i, entry := range versions {
			until := c.lastRevision()
			if i+1 < len(versions) {
				until = versions[i+1].Modified - 1
			}
			if c.Leases[entry.Lease] != nil && until > last[entry.Lease] {
				last[entry.Lease] = until
			}
		}
	}
	return last
}

func (l *Lease) certainUntil() Time { return earlier(l.Promised-clockError, l.Revoked) }

// A holder relies on its lock until it releases it, or until its lease may have run out.
func (c *checker) checkLocks() {
	holds := append([]Hold(nil), c.Holds...)
	sort.Slice(holds, func(i, j int) bool { return holds[i].Start < holds[j].Start })
	last := map[string]Hold{}
	for _, hold := range holds {
		hold.End = earlier(hold.End, c.Leases[hold.Lease].certainUntil())
		if hold.End <= hold.Start {
			continue
		}
		if last[hold.Lock].End > hold.Start {
			c.report("exclusion", "%+v overlaps %+v", hold, last[hold.Lock])
		}
		last[hold.Lock] = hold
		if hold.Revision > 0 && c.seen[hold.Revision] < hold.End {
			if oldest := c.oldestKey(hold.Lock, hold.Revision); oldest != hold.Key {
				c.report("exclusion", "%+v does not have the oldest key, %q", hold, oldest)
			}
		}
	}
}
