// Package integration gives the tests of etcd's Go client a cluster of bitacora instead of an etcd.
// test_etcd_client.py replaces etcd's package with this one. The exported names are those that the
// tests use.
package integration

import (
	"cmp"
	"context"
	"fmt"
	"math/rand"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/testutil"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const (
	RequestWaitTimeout = 5 * time.Second
	ThroughProxy       = false

	readyTimeout        = 30 * time.Second
	etcdMaxRequestBytes = 1536 << 10
	// The client derives the timeout of the first keep-alive from it, and tests wait for that.
	dialTimeout = 5 * time.Second
)

type ClusterConfig struct {
	Size                     int
	MaxRequestBytes          uint
	ClientMaxCallSendMsgSize int
	ClientMaxCallRecvMsgSize int

	// Ignored: every client has a bridge, and bitacora lacks the other two options.
	UseBridge                   bool
	QuotaBackendBytes           int64
	WatchProgressNotifyInterval time.Duration
}

type ClusterV3 struct {
	Members []*member
	clients []*clientv3.Client
}

func BeforeTest(testutil.TB) {}

// NewClusterV3 starts three nodes of BITACORA_TEST_PROGRAM, and a client for each of the first
// config.Size. The leader is the last member, so a test for one member talks to a follower.
func NewClusterV3(t testutil.TB, config *ClusterConfig) *ClusterV3 {
	nodes := 3
	if config.Size == 2 {
		nodes = 2 // These tests stop one member to lose the quorum.
	}
	c := &ClusterV3{}
	t.Cleanup(func() { c.Terminate(t) })
	var peers []string
	for number, address := range freeAddresses(t, nodes) {
		m := newMember(t, fmt.Sprint("node", number), address)
		c.Members = append(c.Members, m)
		peers = append(peers, m.name+"="+m.GRPCURL())
	}
	bodyMax := fmt.Sprint(cmp.Or(config.MaxRequestBytes, etcdMaxRequestBytes))
	for _, m := range c.Members {
		m.start(t, "--peers", strings.Join(peers, ","), "--body-max-bytes", bodyMax)
	}
	leader := c.WaitLeader(t)
	c.Members[leader], c.Members[nodes-1] = c.Members[nodes-1], c.Members[leader]

	var options []grpc.DialOption
	if os.Getenv("BITACORA_SHIFT_REVISIONS") != "" {
		options = append(options, shiftRevisions(t, c.Members[nodes-1]))
	}
	for _, m := range c.Members[:config.Size] {
		dialer := grpc.WithContextDialer(m.bridge.dial)
		client, err := NewClient(t, clientv3.Config{
			Endpoints:          []string{m.address},
			DialTimeout:        dialTimeout,
			DialOptions:        append([]grpc.DialOption{grpc.WithBlock(), dialer}, options...),
			MaxCallSendMsgSize: config.ClientMaxCallSendMsgSize,
			MaxCallRecvMsgSize: config.ClientMaxCallRecvMsgSize,
		})
		check(t, err)
		c.clients = append(c.clients, client)
	}
	return c
}

func NewClient(_ testutil.TB, config clientv3.Config) (*clientv3.Client, error) {
	return clientv3.New(config)
}

func (c *ClusterV3) Client(i int) *clientv3.Client { return c.clients[i] }

func (c *ClusterV3) RandClient() *clientv3.Client { return c.clients[rand.Intn(len(c.clients))] }

// TakeClient leaves it to the test to close the client.
func (c *ClusterV3) TakeClient(i int) { c.clients[i] = nil }

func (c *ClusterV3) Terminate(t testutil.TB) {
	for _, client := range c.clients {
		if client != nil {
			client.Close()
		}
	}
	for _, m := range c.Members {
		m.Stop(t)
	}
}

// WaitLeader waits until all running nodes are ready and follow the same one of them.
func (c *ClusterV3) WaitLeader(t testutil.TB) (leader int) {
	await(t, "a leader", func() bool {
		names := map[string]bool{}
		for _, m := range c.Members {
			if m.isRunning() {
				names[m.leader()] = true
			}
		}
		leader = slices.IndexFunc(c.Members, func(m *member) bool { return names[m.name] })
		return len(names) == 1 && leader >= 0 && c.Members[leader].isRunning()
	})
	return leader
}

func (c *ClusterV3) AddAndLaunchLearnerMember(t testutil.TB) {
	m := newMember(t, "learner", freeAddresses(t, 1)[0])
	c.Members = append(c.Members, m)
	m.start(t, "--join", c.Members[0].GRPCURL(), "--join-as", "learner")
	c.WaitLeader(t)
}

func (c *ClusterV3) GetLearnerMembers() ([]*pb.Member, error) {
	list, err := c.Client(0).MemberList(context.Background())
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(list.Members, func(m *pb.Member) bool { return !m.IsLearner }), nil
}

// LazyCluster starts on first use. It serves the examples, which have no testing.T.
type LazyCluster struct {
	cluster   *ClusterV3
	Terminate func()
	t         testutil.TB
}

func NewLazyCluster() *LazyCluster {
	t, cleanup := testutil.NewTestingTBProthesis("examples")
	return &LazyCluster{t: t, Terminate: cleanup}
}

func (l *LazyCluster) EndpointsV3() []string {
	if l.cluster == nil {
		l.cluster = NewClusterV3(l.t, &ClusterConfig{Size: 1})
	}
	return l.cluster.Client(0).Endpoints()
}

func WaitClientV3(t testutil.TB, kv clientv3.KV) {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	await(t, "a read", func() bool {
		_, err := kv.Get(ctx, "any")
		return err == nil
	})
}

// freeAddresses returns ports of a loopback address that is derived from the process id. No other
// test and no outgoing connection uses it, so a node gets its port again after a restart.
func freeAddresses(t testutil.TB, count int) (addresses []string) {
	pid := os.Getpid()
	ip := net.IPv4(127, byte(1+pid>>16), byte(pid>>8), byte(pid))
	for range count {
		listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: ip})
		check(t, err)
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

func await(t testutil.TB, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(readyTimeout); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not within %v: %s", readyTimeout, what)
		}
	}
}

func check(t testutil.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
