// Counts what has happened, so that a run in which little happens cannot pass.

package main

import (
	"fmt"
	"log"
	"sort"
	"strings"
	"sync"
	"time"
)

// A run goes on until it has had this much. A slow machine only takes longer.
var enough = map[string]int{
	"writes":                700,
	"reads":                 500,
	"reads of the past":     50,
	"compacted reads":       5,
	"failed comparisons":    20,
	"unanswered calls":      5,
	"denied calls":          20,
	"compactions":           5,
	"events":                5000,
	"events with prev_kv":   1000,
	"events behind filters": 200,
	"fragments":             1,
	"resumed watches":       50,
	"compacted watches":     3,
	"progress answers":      50,
	"progress notices":      5,
	"kept leases":           keepers * leasesPerKeeper,
	"renewals":              1000,
	"expired leases":        5,
	"revoked leases":        5,
	"awaited watches":       50,
	"watches from now":      5,
	"locks by the service":  20,
	"locks by the client":   20,
	"abandoned locks":       1,
	"successful waiters":    4,
	"failed waiters":        4,
	"pauses of waiters":     1,
	"bursts":                1,
}

type tally struct {
	mutex  sync.Mutex
	counts map[string]int
}

func (t *tally) add(name string, count int) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.counts[name] += count
}

func (t *tally) get(name string) int {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.counts[name]
}

// await ends the program if a count that is still too low stops rising.
func (t *tally) await(wanted map[string]int) {
	for name, least := range wanted {
		for count := t.get(name); count < least; count = t.get(name) {
			for start := time.Now(); t.get(name) == count; time.Sleep(50 * time.Millisecond) {
				if time.Since(start) > patience {
					log.Fatalf("no more %s within %v; so far %v", name, patience, t)
				}
			}
		}
	}
}

func (t *tally) String() string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	var parts []string
	for name, count := range t.counts {
		parts = append(parts, fmt.Sprintf("%s: %d", name, count))
	}
	sort.Strings(parts)
	return strings.Join(parts, ", ")
}
