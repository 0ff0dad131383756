// The programs that hold leases and locks. etcd's client renews the leases.

package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
)

const (
	leasesPerKeeper = 100
	// In seconds. A kept lease must also outlast the mishaps of its front end.
	keptTTL  = 30
	shortTTL = 5
)

func (p program) grant(ttl int64) (clientv3.LeaseID, error) {
	ctx, cancel := context.WithTimeout(p.running, callTimeout)
	defer cancel()
	lease, err := p.client.Grant(ctx, ttl)
	if err != nil {
		return 0, err
	}
	return lease.ID, nil
}

func (p program) revoke(id clientv3.LeaseID) error {
	ctx, cancel := context.WithTimeout(p.running, callTimeout)
	defer cancel()
	_, err := p.client.Revoke(ctx, id)
	return err
}

// attachKeys makes the end of a lease visible. It returns one of the keys.
func (p program) attachKeys(id clientv3.LeaseID) (string, error) {
	key := fmt.Sprintf("/leases/%x", id)
	_, err := p.do(clientv3.OpTxn(nil, []clientv3.Op{
		clientv3.OpPut(key, p.newValue(), clientv3.WithLease(id)),
		clientv3.OpPut(key+"/twin", p.newValue(), clientv3.WithLease(id)),
	}, nil))
	return key, err
}

func (p program) keepLeases() {
	for count := 0; count < leasesPerKeeper && p.pause(100*time.Millisecond); {
		id, err := p.grant(keptTTL)
		if err != nil {
			continue
		}
		go p.keepAlive(id)
		if _, err := p.attachKeys(id); err == nil {
			p.with(func(h *History) { h.Leases[int64(id)].Kept = true })
			p.tally.add("kept leases", 1)
			count++
		}
	}
}

// keepAlive lasts until the process ends. The client gives up after an outage as long as the lease,
// but the lease may still be there.
func (p program) keepAlive(id clientv3.LeaseID) {
	for {
		answers, err := p.client.KeepAlive(context.Background(), id)
		must(err)
		for range answers {
		}
		time.Sleep(time.Second)
	}
}

func (p program) revokeLeases() {
	for p.pause(3 * time.Second) {
		if id, err := p.grant(shortTTL); err == nil {
			p.attachKeys(id)
			p.revoke(id)
		}
	}
}

func (p program) letLeasesExpire() {
	for p.pause(time.Second) {
		id, err := p.grant(shortTTL)
		if err != nil {
			continue
		}
		key, err := p.attachKeys(id)
		if err != nil {
			continue
		}
		// This renewal may come just before the end, or just after it.
		if p.oneIn(2) && p.pause(4*time.Second) {
			p.client.KeepAliveOnce(p.running, id)
		}
		for p.pause(time.Second) {
			if read, err := p.do(clientv3.OpGet(key)); err == nil && read.Get().Count == 0 {
				p.tally.add("expired leases", 1)
				break
			}
		}
	}
}

// locker competes for one lock, through the service Lock or with the client's own Mutex.
type locker struct {
	lock      string
	byService bool
}

// run takes a new lease after each failure. Otherwise a late delete could hit a later hold.
func (l locker) run(p program) {
	for p.pause(200 * time.Millisecond) {
		id, err := p.grant(shortTTL)
		if err != nil {
			continue
		}
		session, err := concurrency.NewSession(p.client, concurrency.WithLease(id),
			concurrency.WithTTL(shortTTL))
		must(err)
		_, err = p.attachKeys(id)
		abandons := false
		for err == nil && !abandons && p.pause(500*time.Millisecond) {
			abandons = p.oneIn(40)
			err = l.holdOnce(p, session, abandons)
		}
		if err == nil && abandons {
			session.Orphan()
			p.tally.add("abandoned locks", 1)
		} else {
			session.Close()
		}
	}
}

func (l locker) holdOnce(p program, session *concurrency.Session, abandons bool) error {
	ctx, cancel := context.WithTimeout(p.running, callTimeout)
	defer cancel()
	key, release, err := l.acquire(ctx, session)
	if err != nil {
		return err
	}
	hold := Hold{Lock: l.lock, Key: key, Lease: int64(session.Lease()), Start: now(), End: never}
	if read, err := p.do(clientv3.OpGet(key)); err == nil {
		hold.Revision = read.Get().Header.Revision
	}
	p.pause(600 * time.Millisecond)
	if !abandons {
		hold.End = now()
		err = release()
	}
	p.with(func(h *History) { h.Holds = append(h.Holds, hold) })
	p.tally.add("locks", 1)
	if l.byService {
		p.tally.add("locks by the service", 1)
	} else {
		p.tally.add("locks by the client", 1)
	}
	return err
}

func (l locker) acquire(ctx context.Context, session *concurrency.Session) (
	key string, release func() error, err error,
) {
	if !l.byService {
		mutex := concurrency.NewMutex(session, l.lock)
		err = mutex.Lock(ctx)
		return mutex.Key(), func() error { return mutex.Unlock(ctx) }, err
	}
	service := v3lockpb.NewLockClient(session.Client().ActiveConnection())
	request := &v3lockpb.LockRequest{Name: []byte(l.lock), Lease: int64(session.Lease())}
	won, err := service.Lock(ctx, request)
	return string(won.GetKey()), func() error {
		_, err := service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: won.Key})
		return err
	}, err
}
