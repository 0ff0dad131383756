// Sets up the users, and starts and ends the programs.

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log"
	"math/rand"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// The users. Each one's password is its name.
const (
	root = "root"
	// It may use all keys that begin with a slash.
	member = "member"
	// It may use none of them.
	stranger = "stranger"
)

const (
	writersPerFrontEnd = 4
	roamingWatchers    = 6
	keepers            = 3
	callTimeout        = 20 * time.Second
)

type crowd struct {
	recorder
	urls []string
	tls  *tls.Config
	// Draws the seed of each program.
	seeds *rand.Rand
	// The clients of root and of member, one for each front end.
	admins, members []*clientv3.Client
	// It ends when the programs are to stop.
	running  context.Context
	stop     context.CancelFunc
	programs sync.WaitGroup
	values   atomic.Int64
	// The last revision in the log, and that of the last compaction.
	logged, compacted atomic.Int64
	// Only its holder compacts.
	compacting sync.Mutex
	// The waiters at the front end that the driver pauses.
	pausedWaiters *waiters
}

// program is one goroutine of the crowd.
type program struct {
	*crowd
	*rand.Rand
	client *clientv3.Client
}

func newCrowd(seed int64, certificate string, urls []string) *crowd {
	c := &crowd{urls: urls, seeds: rand.New(rand.NewSource(seed))}
	c.history = &History{Leases: map[int64]*Lease{}}
	c.tally.counts = map[string]int{}
	c.running, c.stop = context.WithCancel(context.Background())
	trusted, err := os.ReadFile(certificate)
	must(err)
	c.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	c.tls.RootCAs.AppendCertsFromPEM(trusted)
	c.addUsers()
	for _, url := range urls {
		c.admins = append(c.admins, c.connect(root, url))
		c.members = append(c.members, c.connect(member, url))
	}
	c.history.Base = c.readAll(c.admins[0])
	c.logged.Store(c.history.Base)
	c.compacted.Store(c.history.Base)
	return c
}

func (c *crowd) connect(user string, urls ...string) *clientv3.Client {
	quiet := zap.NewProductionConfig()
	quiet.Level.SetLevel(zap.FatalLevel)
	client, err := clientv3.New(clientv3.Config{
		Endpoints: urls, TLS: c.tls, Username: user, Password: user,
		DialTimeout: patience, LogConfig: &quiet,
		DialOptions: []grpc.DialOption{
			grpc.WithBackoffMaxDelay(time.Second),
			grpc.WithChainUnaryInterceptor(c.interceptCalls(user)),
			grpc.WithChainStreamInterceptor(c.interceptStreams, c.interceptBrokenStreams),
		},
	})
	must(err)
	return client
}

func (c *crowd) addUsers() {
	client := c.connect("", c.urls[0])
	defer client.Close()
	ctx, cancel := context.WithTimeout(c.running, patience)
	defer cancel()
	done := func(_ any, err error) { must(err) }
	for _, user := range []string{root, member, stranger} {
		done(client.RoleAdd(ctx, user))
		done(client.UserAdd(ctx, user, user))
		done(client.UserGrantRole(ctx, user, user))
	}
	both := clientv3.PermissionType(clientv3.PermReadWrite)
	for role, keys := range map[string]Keys{member: prefix("/"), stranger: prefix("elsewhere/")} {
		done(client.RoleGrantPermission(ctx, role, keys.Key, keys.End, both))
	}
	done(client.AuthEnable(ctx))
}

func prefix(start string) Keys { return Keys{start, clientv3.GetPrefixRangeEnd(start)} }

func (c *crowd) start() {
	go c.program(nil).keepLog()
	for i, url := range c.urls {
		client := c.members[i]
		c.spawn(client, func(p program) { p.watchAmong(client) })
		c.spawn(client, program.letLeasesExpire)
		for j := 0; j < writersPerFrontEnd; j++ {
			c.spawn(c.connect(member, url), program.readAndWrite)
		}
		for j, lock := range []string{"/locks/a", "/locks/b"} {
			c.spawn(c.connect(member, url), locker{lock, (i+j)%2 == 0}.run)
		}
	}
	for i := 0; i < roamingWatchers; i++ {
		c.spawn(nil, func(p program) { p.watchAmong(c.members...) })
	}
	for i := 0; i < keepers; i++ {
		c.spawn(c.connect(member, c.urls...), program.keepLeases)
	}
	c.spawn(c.connect(member, c.urls...), program.moveBulk)
	c.spawn(c.connect(member, c.urls...), program.revokeLeases)
	c.spawn(c.connect(member, c.urls...), program.endWaitersLeases)
	c.spawn(c.connect(stranger, c.urls...), program.trespass)
	c.spawn(c.connect(root, c.urls...), program.compact)
}

func (c *crowd) program(client *clientv3.Client) program {
	return program{c, rand.New(rand.NewSource(c.seeds.Int63())), client}
}

func (c *crowd) spawn(client *clientv3.Client, run func(program)) {
	p := c.program(client)
	c.programs.Add(1)
	go func() {
		defer c.programs.Done()
		run(p)
	}()
}

// awaitWrites returns once each front end has answered a new write.
func (c *crowd) awaitWrites() {
	done := make(chan error)
	deadline := now() + patience
	for _, client := range c.admins {
		go func(p program) {
			for {
				_, err := p.do(clientv3.OpPut(p.anyKey(), p.newValue()))
				if err == nil || now() > deadline {
					done <- err
					return
				}
				p.pause(beat)
			}
		}(c.program(client))
	}
	for range c.admins {
		if err := <-done; err != nil {
			log.Fatalf("a front end has taken no write for %v: %v", patience, err)
		}
	}
}

// awaitOthers returns once watches, renewals and locks have gone on.
func (c *crowd) awaitOthers() {
	wanted := map[string]int{"renewals": 1, "locks": 1}
	for _, url := range c.urls {
		wanted["events at "+url] = 1
	}
	for name := range wanted {
		wanted[name] += c.tally.get(name)
	}
	c.tally.await(wanted)
}

// readAll returns the revision.
func (c *crowd) readAll(client *clientv3.Client) int64 {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	all, err := client.Get(ctx, "/", clientv3.WithPrefix())
	must(err)
	return all.Header.Revision
}

// finish reads all keys at each front end, and waits until the log has come that far.
func (c *crowd) finish() (history *History) {
	c.stop()
	c.programs.Wait()
	var last int64
	for _, client := range c.admins {
		last = c.readAll(client)
	}
	c.awaitLog(last)
	c.with(func(h *History) {
		history = h
		c.history = nil
	})
	return history
}

func (c *crowd) awaitLog(revision int64) {
	for start := now(); c.logged.Load() < revision; time.Sleep(10 * time.Millisecond) {
		if now() > start+patience {
			log.Fatalf("the watch of all keys stays at %d, before %d", c.logged.Load(), revision)
		}
	}
}

// pause waits for about that time, and tells whether the program is to go on.
func (p program) pause(mean time.Duration) bool {
	select {
	case <-p.running.Done():
		return false
	case <-time.After(mean/2 + time.Duration(p.Int63n(int64(mean)))):
		return true
	}
}

func (p program) oneIn(count int) bool { return p.Intn(count) == 0 }

func (p program) do(op clientv3.Op) (clientv3.OpResponse, error) {
	ctx, cancel := context.WithTimeout(p.running, callTimeout)
	defer cancel()
	return p.client.Do(ctx, op)
}
