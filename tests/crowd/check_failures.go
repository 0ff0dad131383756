// The rule for calm periods: a call fails only if etcd would fail it too.

package main

import (
	"sort"
	"time"

	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
)

const (
	// A healthy cluster answers within this time, even on a loaded machine.
	timeToAnswer = 15 * time.Second
	// A front end may report a time-out a little before the caller's deadline.
	deadlineMargin = 500 * time.Millisecond
	// etcd's default. No token expires sooner.
	tokenTTL       = 5 * time.Minute
	sessionExpired = "mutex: session is expired"
)

func (c *checker) checkFailure(failure Failure) {
	for _, calm := range c.Calms {
		if calm.covers(failure.Period) && !c.etcdMayFail(failure) {
			c.report("available", "a call has failed after %v without a fault: %+v",
				(failure.End - failure.Start).Round(time.Millisecond), failure)
		}
	}
}

func (c *checker) etcdMayFail(failure Failure) bool {
	switch failure.Message {
	case rpctypes.ErrPermissionDenied.Error():
		return failure.User == stranger
	case rpctypes.ErrInvalidAuthToken.Error():
		return failure.End > tokenTTL
	case rpctypes.ErrCompacted.Error():
		return failure.Revision > 0 && c.mayBeCompactedFor(failure)
	case rpctypes.ErrLeaseNotFound.Error(), sessionExpired:
		lease := c.Leases[failure.Lease]
		return lease != nil && lease.mayHaveEndedFor(failure)
	}
	if failure.End < failure.Deadline-deadlineMargin {
		return false
	}
	isImpatient := failure.Deadline < failure.Start+timeToAnswer
	return isImpatient || failure.IsStream || c.waitsForAnother(failure)
}

// A compaction is no reason for its own failure.
func (c *checker) mayBeCompactedFor(failure Failure) bool {
	for _, compaction := range c.Compactions {
		isAnother := compaction.Start != failure.Start
		if isAnother && compaction.Revision > failure.Revision && compaction.Start < failure.End {
			return true
		}
	}
	return false
}

// A revoke is no reason for its own failure.
func (l *Lease) mayHaveEndedFor(failure Failure) bool {
	isRevoked := l.Revoked < failure.End && l.Revoked != failure.Start
	return isRevoked || l.Promised-clockError < failure.End
}

// waitsForAnother tells whether a Lock or Campaign was behind another key until it was too late.
func (c *checker) waitsForAnother(failure Failure) bool {
	if failure.Queue == "" {
		return false
	}
	tooLate := failure.End - timeToAnswer
	own := queueKey(failure.Queue, failure.Lease)
	for revision := c.knownAt(tooLate); revision <= c.knownAt(failure.End); revision++ {
		if oldest := c.oldestKey(failure.Queue, revision); oldest != "" && oldest != own {
			return true
		}
	}
	return false
}

// knownAt returns the newest revision that an answer had shown by then.
func (c *checker) knownAt(at Time) int64 {
	firstUnknown := sort.Search(len(c.seen), func(i int) bool { return c.seen[i] > at })
	return int64(firstUnknown - 1)
}
