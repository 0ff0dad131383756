// A sequential model of etcd's keys, with all their versions.

package main

import (
	"fmt"
	"sort"
)

type model struct {
	// All that have ever existed, in order.
	keys     []string
	versions map[string][]Entry
}

func newModel(log [][]Event) *model {
	m := &model{versions: map[string][]Entry{}}
	for _, events := range log {
		for _, event := range events {
			m.versions[event.Key] = append(m.versions[event.Key], event.Entry)
		}
	}
	for key := range m.versions {
		m.keys = append(m.keys, key)
	}
	sort.Strings(m.keys)
	return m
}

// get returns the zero Entry for a key that does not exist.
func (m *model) get(key string, revision int64) Entry {
	versions := m.versions[key]
	later := sort.Search(len(versions), func(i int) bool { return versions[i].Modified > revision })
	if later == 0 || !versions[later-1].exists() {
		return Entry{}
	}
	return versions[later-1]
}

// list returns the entries at a revision, after the changes that a transaction has made so far.
func (m *model) list(keys Keys, revision int64, changes []Event) (entries []Entry) {
	for _, key := range m.keys[sort.SearchStrings(m.keys, keys.Key):] {
		if !keys.contain(key) {
			break
		}
		entry := m.get(key, revision)
		for _, change := range changes {
			if change.Key == key {
				entry = change.Entry
			}
		}
		if entry.exists() {
			entries = append(entries, entry)
		}
	}
	return entries
}

func queueKey(name string, lease int64) string { return fmt.Sprintf("%s/%x", name, lease) }

// oldestKey returns the key that has a lock or leads an election, or "".
func (m *model) oldestKey(name string, revision int64) string {
	queue := m.list(prefix(name+"/"), revision, nil)
	if len(queue) == 0 {
		return ""
	}
	return selectEntries(Operation{ByCreation: 1}, queue).Entries[0].Key
}

type effect struct {
	succeeded bool
	results   []Result
	changes   []Event
}

// execute runs a call on the state of a revision.
func (m *model) execute(call *Call, revision int64) effect {
	done := effect{succeeded: true}
	for _, comparison := range call.If {
		entry := m.get(comparison.Key, revision)
		actual := entry.Modified
		if comparison.OfCreation {
			actual = entry.Created
		}
		done.succeeded = done.succeeded && actual == comparison.Revision
	}
	for _, op := range call.branch(done.succeeded) {
		found := m.list(op.Keys, revision, done.changes)
		var result Result
		switch op.Kind {
		case "get":
			if op.Revision > 0 {
				found = m.list(op.Keys, op.Revision, nil)
			}
			result = selectEntries(op, found)
		case "put":
			entry := Entry{op.Key, op.Value, revision + 1, revision + 1, 1, op.Lease}
			if len(found) > 0 {
				entry.Created = found[0].Created
				entry.Version = found[0].Version + 1
			}
			done.changes = append(done.changes, Event{Entry: entry})
		case "delete":
			result.Count = int64(len(found))
			for _, entry := range found {
				done.changes = append(done.changes, deletion(entry.Key, revision+1))
			}
		}
		if op.WithPrevious {
			result.Entries = found
		}
		done.results = append(done.results, result)
	}
	return done
}

func deletion(key string, revision int64) Event {
	return Event{Entry: Entry{Key: key, Modified: revision}, Deleted: true}
}

func (c *Call) branch(succeeded bool) []Operation {
	if succeeded {
		return c.Then
	}
	return c.Else
}

// wrote tells whether the answer says that the call has made a revision.
func (c *Call) wrote() bool {
	for i, op := range c.branch(c.Succeeded) {
		deleted := op.Kind == "delete" && i < len(c.Results) && c.Results[i].Count > 0
		if deleted || op.Kind == "put" {
			return true
		}
	}
	return false
}

func selectEntries(op Operation, found []Entry) Result {
	var entries []Entry
	for _, entry := range found {
		if op.MaxCreated == 0 || entry.Created <= op.MaxCreated {
			entries = append(entries, entry)
		}
	}
	sort.SliceStable(entries, func(i, j int) bool {
		return op.ByCreation*entries[i].Created < op.ByCreation*entries[j].Created
	})
	more := op.Limit > 0 && int64(len(entries)) > op.Limit
	if more {
		entries = entries[:op.Limit]
	}
	return Result{Entries: entries, Count: int64(len(found)), More: more}
}
