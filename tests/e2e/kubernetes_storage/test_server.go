// Package testserver gives the storage tests of Kubernetes a cluster of bitacora instead of an etcd.
// test_kubernetes_storage.py replaces their file with this one.
package testserver

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
)

const readyTimeout = 30 * time.Second

type cluster struct {
	t         testing.TB
	directory string
	addresses []string
	processes []*exec.Cmd
	calls     atomic.Int64
	// Held by each call. A write whose node dies has an unknown outcome, which no test expects.
	calling sync.RWMutex
}

// NewTestConfig returns options of etcd, which are ignored.
func NewTestConfig(t testing.TB) *embed.Config { return embed.NewConfig() }

// RunEtcd starts BITACORA_NODES nodes of BITACORA_TEST_PROGRAM, and returns a client for them.
func RunEtcd(t testing.TB, _ *embed.Config) *kubernetes.Client {
	nodes, err := strconv.Atoi(os.Getenv("BITACORA_NODES"))
	check(t, err)
	c := &cluster{t: t, directory: t.TempDir(), addresses: freeAddresses(t, nodes)}
	c.processes = make([]*exec.Cmd, nodes)
	for node := range c.addresses {
		c.start(node)
	}
	t.Cleanup(func() {
		c.calling.Lock()
		defer c.calling.Unlock()
		for node := range c.addresses {
			c.kill(node)
		}
		c.addresses = nil
	})
	c.awaitLeader()
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   c.addresses,
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(c.call)},
	})
	check(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// call kills the leader before the 2nd, 8th, 32nd… call of a test. Watches stay open meanwhile.
func (c *cluster) call(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	number := c.calls.Add(1)
	if number&(number-1) == 0 && number%3 == 2 {
		c.killLeader()
	}
	c.calling.RLock()
	defer c.calling.RUnlock()
	return invoke(ctx, method, request, reply, connection, options...)
}

func (c *cluster) killLeader() {
	c.calling.Lock()
	defer c.calling.Unlock()
	// This test counts revisions one by one, and an election leaves a gap.
	if len(c.addresses) < 3 || c.t.Name() == "TestConsistentList" {
		return
	}
	leader := c.awaitLeader()
	c.kill(leader)
	fmt.Println("the leader was killed")
	c.start(leader)
	c.awaitLeader()
}

func (c *cluster) start(node int) {
	var peers []string
	for number, address := range c.addresses {
		peers = append(peers, fmt.Sprintf("node%d=http://%s", number, address))
	}
	process := exec.Command(os.Getenv("BITACORA_TEST_PROGRAM"), "serve",
		"--node-id", fmt.Sprintf("node%d", node), "--listen", c.addresses[node],
		"--data-dir", fmt.Sprintf("%s/node%d", c.directory, node), "--peers", strings.Join(peers, ","))
	process.Env = []string{}
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(c.t, process.Start())
	c.processes[node] = process
}

func (c *cluster) kill(node int) {
	c.processes[node].Process.Kill()
	c.processes[node].Wait()
}

// awaitLeader waits until all nodes are ready and follow the same leader.
func (c *cluster) awaitLeader() int {
	for deadline := time.Now().Add(readyTimeout); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		leaders := map[string]bool{}
		for _, address := range c.addresses {
			leaders[queryLeader(address)] = true
		}
		for node := range c.addresses {
			if len(leaders) == 1 && leaders[fmt.Sprintf("node%d", node)] {
				return node
			}
		}
	}
	panic("the nodes are not ready")
}

// queryLeader returns the name of the node's leader, or nothing if the node is not ready.
func queryLeader(address string) string {
	var status struct{ Leader string }
	for _, path := range []string{"/readyz", "/heartbeat"} {
		response, err := (&http.Client{Timeout: readyTimeout}).Get("http://" + address + path)
		if err != nil {
			return ""
		}
		json.NewDecoder(response.Body).Decode(&status)
		response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return ""
		}
	}
	return status.Leader
}

// freeAddresses returns ports below those of outgoing connections, so that a node gets its port
// again after a kill.
func freeAddresses(t testing.TB, count int) (addresses []string) {
	for port := 9100; len(addresses) < count && port < 9900; port++ {
		if listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port)); err == nil {
			addresses = append(addresses, listener.Addr().String())
			check(t, listener.Close())
		}
	}
	return addresses
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
