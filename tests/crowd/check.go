// The checker, and its rules for calls. A history goes in, and its violations come out.
//
// Each answer names its revision, so no search for a linear order is needed. The history is
// linearizable if the order by revision agrees with the clock, the model gives each answer at its
// revision, and each revision has exactly one cause.

package main

import (
	"fmt"
	"reflect"
	"sort"
)

type violation struct{ rule, text string }

type checker struct {
	*History
	*model
	// By revision: the first time at which an answer showed it or a later one.
	seen []Time
	// By revision: when a compaction at it or beyond first began, and first succeeded.
	mayBeCompacted, isCompacted []Time
	violations                  []violation
}

func check(history *History) []violation {
	c := &checker{History: history, model: newModel(history.Log)}
	// The other rules look revisions up in the log.
	if c.indexTimes(); len(c.violations) > 0 {
		return c.violations
	}
	c.checkLeases(c.explainByUnanswered(c.checkCalls()))
	c.checkLateKeys()
	c.checkLocks()
	for _, win := range c.Wins {
		c.checkWin(win)
	}
	for _, failure := range c.Failures {
		c.checkFailure(failure)
	}
	for _, watch := range c.Watches {
		c.checkWatch(watch)
	}
	return c.violations
}

func (c *checker) report(rule, format string, values ...any) {
	c.violations = append(c.violations, violation{rule, fmt.Sprintf(format, values...)})
}

func (c *checker) indexTimes() {
	tables := []*[]Time{&c.seen, &c.mayBeCompacted, &c.isCompacted}
	for _, table := range tables {
		for int64(len(*table)) <= c.lastRevision()+1 {
			*table = append(*table, never)
		}
	}
	note := func(table []Time, revision int64, at Time) {
		if revision < c.Base || revision > c.lastRevision() {
			c.report("durable", "revision %d was named at %v, but the store has %d to %d",
				revision, at, c.Base, c.lastRevision())
		} else {
			table[revision] = earlier(table[revision], at)
		}
	}
	for _, call := range c.Calls {
		if call.Outcome == answered {
			note(c.seen, call.Revision, call.End)
		}
	}
	for _, watch := range c.Watches {
		if watch.Created > 0 {
			note(c.seen, watch.From-1, watch.Created)
		}
		for _, answer := range watch.Answers {
			if answer.Compacted == 0 {
				note(c.seen, answer.Revision, answer.At)
			}
			for _, event := range answer.Events {
				note(c.seen, event.Modified, answer.At)
			}
		}
	}
	for _, compaction := range c.Compactions {
		note(c.mayBeCompacted, compaction.Revision, compaction.Start)
		note(c.isCompacted, compaction.Revision, compaction.End)
	}
	for _, table := range tables {
		for i := c.lastRevision(); i >= 0; i-- {
			(*table)[i] = earlier((*table)[i], (*table)[i+1])
		}
	}
}

func earlier(a, b Time) Time {
	if a < b {
		return a
	}
	return b
}

func timeOf(table []Time, revision int64) Time {
	if revision < 0 || revision >= int64(len(table)) {
		return never
	}
	return table[revision]
}

// checkCalls returns the revisions that answered calls have made.
func (c *checker) checkCalls() map[int64]bool {
	made := map[int64]bool{}
	for i := range c.Calls {
		call := &c.Calls[i]
		if call.Outcome != unknown && (call.Outcome == denied) != (call.User == stranger) {
			c.report("rights", "only the stranger is denied, and always: %+v", *call)
		}
		past := call.Then[0].Revision
		if call.Outcome == compacted && (past == 0 || timeOf(c.mayBeCompacted, past+1) > call.End) {
			c.report("compaction", "nobody has compacted that far: %+v", *call)
		}
		if call.Outcome != answered {
			continue
		}
		if past > 0 && timeOf(c.isCompacted, past+1) < call.Start {
			c.report("compaction", "a compacted revision was read: %+v", *call)
		}
		before := call.Revision
		if call.wrote() {
			before--
			if made[call.Revision] || before < c.Base {
				c.report("linearizable", "the revision has another cause: %+v", *call)
				continue
			}
			made[call.Revision] = true
		}
		c.checkAnswer(call, before)
	}
	return made
}

func (c *checker) checkAnswer(call *Call, before int64) {
	if at := c.seen[before+1]; at < call.Start && !call.Then[0].Serializable {
		c.report("linearizable", "revision %d was known at %v, before %+v", before+1, at, *call)
	}
	done := c.execute(call, before)
	if done.succeeded != call.Succeeded || !reflect.DeepEqual(done.results, call.Results) {
		c.report("linearizable", "%+v should have had %+v", *call, done)
	} else if call.wrote() && !reflect.DeepEqual(done.changes, c.eventsAt(call.Revision)) {
		c.report("linearizable", "%+v has made %+v", *call, c.eventsAt(call.Revision))
	}
}

// explainByUnanswered returns the revisions that no call has made.
func (c *checker) explainByUnanswered(made map[int64]bool) (rest []int64) {
	// By the value of their first operation. Only deletes and the keys of locks share one.
	open := map[string][]*Call{}
	for i := range c.Calls {
		call := &c.Calls[i]
		if first := call.Then[0]; call.Outcome == unknown && first.Kind != "get" {
			open[first.Value] = append(open[first.Value], call)
		}
	}
	// The delete of a range can explain more than that of one key, so it is used last.
	sort.SliceStable(open[""], func(i, j int) bool {
		return open[""][i].Then[0].End < open[""][j].Then[0].End
	})
revisions:
	for revision := c.Base + 1; revision <= c.lastRevision(); revision++ {
		events := c.eventsAt(revision)
		if len(events) == 0 {
			c.report("reliable", "the watch of all keys has skipped revision %d", revision)
		}
		if len(events) == 0 || made[revision] {
			continue
		}
		calls := open[events[0].Value]
		for i, call := range calls {
			if call.User != stranger && call.Start <= c.seen[revision] &&
				call.Then[0].contain(events[0].Key) &&
				reflect.DeepEqual(c.execute(call, revision-1).changes, events) {
				open[events[0].Value] = append(calls[:i], calls[i+1:]...)
				continue revisions
			}
		}
		rest = append(rest, revision)
	}
	return rest
}
