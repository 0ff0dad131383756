// The programs whose leases end while they wait in the services Lock and Election.

package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
)

const (
	// In seconds. Nobody renews these leases.
	waiterTTL     = 60
	waiterTimeout = 2 * callTimeout
	// Holder and waiter each have one key for the lock, and one for the election.
	queuedKeys = 4
)

// waiters are one Lock and one Campaign with the same lease, behind the same holder.
type waiters struct {
	// Its client grants and revokes the leases.
	program
	// The client at whose front end they wait.
	waiting        *clientv3.Client
	holder, waiter clientv3.LeaseID
	calls          sync.WaitGroup
}

// queueWaiters returns once both calls have their keys.
func (p program) queueWaiters(waiting *clientv3.Client) (w *waiters, err error) {
	w = &waiters{program: p, waiting: waiting}
	if w.holder, err = p.grant(waiterTTL); err != nil {
		return nil, err
	}
	if w.waiter, err = p.grant(waiterTTL); err != nil {
		return nil, err
	}
	folder := fmt.Sprintf("/waiters/%x/", w.holder)
	lock := folder + "lock"
	election := folder + "election"
	held := clientv3.WithLease(w.holder)
	_, err = p.do(clientv3.OpTxn(nil, []clientv3.Op{
		clientv3.OpPut(queueKey(lock, int64(w.holder)), p.newValue(), held),
		clientv3.OpPut(queueKey(election, int64(w.holder)), p.newValue(), held),
	}, nil))
	if err != nil {
		return nil, err
	}
	failed := make(chan error, 2)
	w.startCall(lock, w.lock, failed)
	w.startCall(election, w.campaign, failed)
	for start := now(); now() < start+callTimeout && p.pause(100*time.Millisecond); {
		if len(failed) > 0 {
			return nil, <-failed
		}
		read, err := p.do(clientv3.OpGet(folder, clientv3.WithPrefix()))
		if err == nil && read.Get().Count == queuedKeys {
			return w, nil
		}
	}
	return nil, fmt.Errorf("the waiters in %s have no keys", folder)
}

func (w *waiters) lock(ctx context.Context, name string) error {
	request := &v3lockpb.LockRequest{Name: []byte(name), Lease: int64(w.waiter)}
	_, err := v3lockpb.NewLockClient(w.waiting.ActiveConnection()).Lock(ctx, request)
	return err
}

func (w *waiters) campaign(ctx context.Context, name string) error {
	request := &v3electionpb.CampaignRequest{Name: []byte(name), Lease: int64(w.waiter),
		Value: []byte(w.newValue())}
	_, err := v3electionpb.NewElectionClient(w.waiting.ActiveConnection()).Campaign(ctx, request)
	return err
}

func (w *waiters) startCall(
	name string, call func(context.Context, string) error, failed chan<- error,
) {
	w.programs.Add(1)
	w.calls.Add(1)
	go func() {
		defer w.programs.Done()
		defer w.calls.Done()
		ctx, cancel := context.WithTimeout(w.running, waiterTimeout)
		defer cancel()
		if err := call(ctx, name); err != nil {
			w.tally.add("failed waiters", 1)
			failed <- err
			return
		}
		win := Win{URL: w.url(), Name: name, Lease: int64(w.waiter), Holder: int64(w.holder),
			At: now()}
		w.with(func(h *History) { h.Wins = append(h.Wins, win) })
		w.tally.add("successful waiters", 1)
	}()
}

func (w *waiters) url() string { return w.waiting.Endpoints()[0] }

// endWaitersLeases goes through the orders in which the two leases can end.
func (p program) endWaitersLeases() {
	for turn := 0; p.pause(3 * time.Second); turn++ {
		w, err := p.queueWaiters(p.members[p.Intn(len(p.members))])
		if err != nil {
			continue
		}
		switch turn % 3 {
		case 0:
			p.revoke(w.waiter)
			p.revoke(w.holder)
		case 1:
			p.revoke(w.holder)
			w.calls.Wait()
			p.revoke(w.waiter)
		case 2:
			revoked := make(chan error)
			go func() { revoked <- p.revoke(w.holder) }()
			p.revoke(w.waiter)
			<-revoked
		}
		w.calls.Wait()
	}
}

// queueWaitersAt prepares the pause of that front end, so another one handles the leases.
func (c *crowd) queueWaitersAt(url string) *waiters {
	var waiting, other *clientv3.Client
	for _, client := range c.members {
		if client.Endpoints()[0] == url {
			waiting = client
		} else {
			other = client
		}
	}
	p := c.program(other)
	for deadline := now() + patience; ; p.pause(beat) {
		w, err := p.queueWaiters(waiting)
		if err == nil {
			// Between the writers' beats, the holder's end is likely the front end's next event.
			p.pauseUntilBeat()
			time.Sleep(beat / 2)
			return w
		}
		if now() > deadline {
			log.Fatalf("%s has queued no waiters for %v: %v", url, patience, err)
		}
	}
}

// revokeInPause needs the waiters' front end to stand still until it returns.
func (w *waiters) revokeInPause() {
	start := now()
	holderErr := w.revoke(w.holder)
	waiterErr := w.revoke(w.waiter)
	pause := Pause{w.url(), Period{start, now()}}
	w.with(func(h *History) { h.Pauses = append(h.Pauses, pause) })
	if holderErr == nil && waiterErr == nil {
		w.tally.add("pauses of waiters", 1)
	}
}
