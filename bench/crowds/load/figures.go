// Counts and times the calls of a load.

package main

import (
	"context"
	"encoding/json"
	"math"
	"os"
	"sort"
	"sync"
	"time"
)

// Calls has the figures of one kind of call. The times include the calls that have failed.
type Calls struct {
	Count  int `json:"count"`
	Failed int `json:"failed"`
	// The calls that the limit of their phase has cut off, or has kept from starting.
	Unfinished int     `json:"unfinished"`
	FirstError string  `json:"first_error"`
	Mean       float64 `json:"mean_ms"`
	P99        float64 `json:"p99_ms"`
	times      []float64
}

var figures = struct {
	mutex      sync.Mutex
	Calls      map[string]*Calls `json:"calls"`
	Leases     int               `json:"leases"`
	LostLeases int               `json:"lost_leases"`
}{Calls: map[string]*Calls{}}

// isOver allows for a server that reports the deadline just before it has passed here.
func isOver(phase context.Context) bool {
	end, limited := phase.Deadline()
	return limited && time.Until(end) < 300*time.Millisecond
}

// call counts and times a call that may take the whole phase. It says whether that has succeeded.
func call(phase context.Context, kind string, send func() error) bool {
	began := time.Now()
	err := phase.Err()
	if err == nil {
		err = send()
	}
	took := time.Since(began)

	figures.mutex.Lock()
	defer figures.mutex.Unlock()
	if figures.Calls[kind] == nil {
		figures.Calls[kind] = &Calls{}
	}
	calls := figures.Calls[kind]
	calls.Count++
	calls.times = append(calls.times, took.Seconds()*1000)
	if err != nil && isOver(phase) {
		calls.Unfinished++
	} else if err != nil {
		calls.Failed++
		if calls.Failed == 1 {
			calls.FirstError = err.Error()
		}
	}
	return err == nil
}

// smallCall is a call with a deadline of its own.
func smallCall(phase context.Context, kind string, send func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(phase, patience)
	defer cancel()
	return call(phase, kind, func() error { return send(ctx) })
}

func countLease(lost bool) {
	figures.Leases++
	if lost {
		figures.LostLeases++
	}
}

func quantile(sorted []float64, share float64) float64 {
	return sorted[int(math.Ceil(share*float64(len(sorted))))-1]
}

func printFigures() {
	for _, calls := range figures.Calls {
		sort.Float64s(calls.times)
		for _, took := range calls.times {
			calls.Mean += took / float64(calls.Count)
		}
		calls.P99 = quantile(calls.times, 0.99)
	}
	must(json.NewEncoder(os.Stdout).Encode(&figures))
}
