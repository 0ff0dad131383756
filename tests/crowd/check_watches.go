// The rules for watches. See https://etcd.io/docs/v3.5/learning/api_guarantees.

package main

import "fmt"

// cursor walks through the events of the log that one watch must get.
type cursor struct {
	*checker
	watch *Watch
	// The next revision to read, and what is left of the one before.
	unread int64
	due    []Event
	// The revisions of the last event and of the last progress.
	delivered, bookmark int64
}

// checkWatch reports only the first violation.
func (c *checker) checkWatch(watch *Watch) {
	cursor := cursor{checker: c, watch: watch, unread: watch.From}
	if cursor.unread <= c.Base {
		cursor.unread = c.Base + 1
	}
	request := *watch
	request.Answers = nil
	if at := timeOf(c.seen, watch.From); watch.Created > 0 && at < watch.Start {
		c.report("from now", "its first revision was known at %v, before %+v", at, request)
		return
	}
	for _, answer := range watch.Answers {
		if found := cursor.takeAnswer(answer); found != nil {
			c.report(found.rule, "%s, at %v in %+v", found.text, answer.At, request)
			return
		}
	}
	if !watch.hasReached(watch.Awaited) {
		c.report("live", "it falls silent after %d answers: %+v", len(watch.Answers), request)
	}
}

// hasReached tells whether the answers cover that revision, or a compaction has ended the watch.
func (w *Watch) hasReached(revision int64) bool {
	for _, answer := range w.Answers {
		covered := answer.Revision
		if len(answer.Events) > 0 {
			covered = answer.Events[len(answer.Events)-1].Modified
		}
		if answer.Compacted != 0 || (covered >= revision && !answer.Fragment) {
			return true
		}
	}
	return w.From > revision
}

func breaks(rule, format string, values ...any) *violation {
	return &violation{rule, fmt.Sprintf(format, values...)}
}

func (w *Watch) wants(event Event) bool {
	if event.Deleted {
		return w.contain(event.Key) && !w.NoDelete
	}
	return w.contain(event.Key) && !w.NoPut
}

// owes tells whether an event up to that revision is still to come. It is then the first of due.
func (c *cursor) owes(revision int64) bool {
	for ; len(c.due) == 0 && c.unread <= revision; c.unread++ {
		for _, event := range c.eventsAt(c.unread) {
			if c.watch.wants(event) {
				c.due = append(c.due, event)
			}
		}
	}
	return len(c.due) > 0
}

func (c *cursor) takeAnswer(answer Answer) *violation {
	switch {
	case answer.Compacted != 0:
		if timeOf(c.mayBeCompacted, answer.Compacted) > answer.At {
			return breaks("compaction", "nobody has compacted at %d", answer.Compacted)
		}
		if answer.Compacted <= c.watch.From || answer.Compacted <= c.delivered+1 ||
			answer.Compacted <= c.bookmark+1 {
			return breaks("compaction", "it needs nothing before %d", answer.Compacted)
		}
	case timeOf(c.isCompacted, c.watch.From+1) < c.watch.Start:
		return breaks("compaction", "it goes on though its start is compacted")
	case len(answer.Events) == 0:
		if answer.Revision < c.delivered || answer.Revision < c.bookmark {
			return breaks("bookmarkable", "progress goes back to %d", answer.Revision)
		}
		if c.owes(answer.Revision) {
			return breaks("bookmarkable", "progress to %d passes %+v", answer.Revision, c.due[0])
		}
		c.bookmark = answer.Revision
	}
	for i := 1; i < len(answer.Events); i++ {
		if answer.Events[i].Modified < answer.Events[i-1].Modified {
			return breaks("ordered", "%+v follows %+v", answer.Events[i], answer.Events[i-1])
		}
	}
	for _, event := range answer.Events {
		if found := c.takeEvent(event); found != nil {
			return found
		}
		if found := c.checkPrevious(event, answer.At); found != nil {
			return found
		}
	}
	if len(c.due) > 0 && !(answer.Fragment && c.watch.Fragments) {
		return breaks("atomic", "the answer ends before %+v", c.due[0])
	}
	return nil
}

func (c *cursor) takeEvent(event Event) *violation {
	event.Previous = nil
	switch {
	case !c.watch.wants(event):
		return breaks("filters", "it has not asked for %+v", event)
	case event.Modified < c.watch.From:
		return breaks("resumable", "%+v is before its start", event)
	case event.Modified < c.delivered:
		return breaks("ordered", "%+v follows revision %d", event, c.delivered)
	case c.owes(event.Modified) && c.due[0] == event:
		c.due = c.due[1:]
		c.delivered = event.Modified
		return nil
	case event.Modified == c.Base || !includes(c.eventsAt(event.Modified), event):
		return breaks("genuine", "%+v has not happened", event)
	case event.Modified == c.delivered && !includes(c.due, event):
		return breaks("unique", "%+v comes twice", event)
	case c.delivered == 0:
		return breaks("resumable", "it begins with %+v instead of %+v", event, c.due)
	}
	return breaks("reliable", "%+v comes instead of %+v", event, c.due)
}

func includes(events []Event, event Event) bool {
	for _, other := range events {
		if other == event {
			return true
		}
	}
	return false
}

func (c *cursor) checkPrevious(event Event, at Time) *violation {
	var wanted, got Entry
	if c.watch.WithPrevious {
		wanted = c.get(event.Key, event.Modified-1)
	}
	if event.Previous != nil {
		got = *event.Previous
	} else if c.mayBeCompacted[event.Modified] < at {
		// etcd leaves out a previous value that is compacted.
		return nil
	}
	if got != wanted {
		return breaks("prev_kv", "%+v replaces %+v, not %+v", event.Entry, wanted, got)
	}
	return nil
}
