package integration

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
)

var httpClient = http.Client{
	Timeout:   readyTimeout,
	Transport: &http.Transport{DisableKeepAlives: true},
}

type member struct {
	// The longest election timeout, in units of 10 ms.
	ElectionTicks int
	ServerConfig  serverConfig

	t                        testutil.TB
	name, address, directory string
	flags                    []string
	process                  *exec.Cmd
	bridge                   bridge
}

type serverConfig struct{}

func (serverConfig) ReqTimeout() time.Duration { return 5 * time.Second }

func newMember(t testutil.TB, name, address string) *member {
	return &member{ElectionTicks: 100, t: t, name: name, address: address, directory: t.TempDir()}
}

func (m *member) start(t testutil.TB, flags ...string) {
	process := exec.Command(os.Getenv("BITACORA_TEST_PROGRAM"), "serve", "--log-level", "warn",
		"--node-id", m.name, "--listen", m.address, "--data-dir", m.directory)
	process.Args = append(process.Args, flags...)
	process.Env = []string{}
	process.Stderr = os.Stderr
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(t, process.Start())
	m.process, m.flags = process, flags
}

func (m *member) isRunning() bool { return m.process != nil }

// Stop kills the node: the tests expect that a leader does not transfer its leadership.
func (m *member) Stop(testutil.TB) {
	if m.isRunning() {
		m.process.Process.Kill()
		m.process.Wait()
		m.process = nil
	}
}

// Restart returns when the node listens. It may not have a quorum yet.
func (m *member) Restart(t testutil.TB) error {
	m.start(t, m.flags...)
	await(t, "a response of "+m.name, func() bool { return m.get("/version") != nil })
	return nil
}

func (m *member) WaitOK(t testutil.TB) {
	await(t, m.name+" is ready", func() bool { return m.leader() != "" })
}

func (m *member) ReadyNotify() <-chan struct{} {
	m.WaitOK(m.t)
	return m.StopNotify()
}

// StopNotify returns a closed channel, because Stop waits for the process.
func (m *member) StopNotify() <-chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}

func (m *member) GRPCURL() string { return "http://" + m.address }

// Metric returns the equivalent of a metric of etcd. Only the number of watches has one.
func (m *member) Metric(name string, _ ...string) (string, error) {
	value := regexp.MustCompile(`(?m)^bitacora_log_tails (\d+)`).FindSubmatch(m.get("/metrics"))
	if name != "etcd_debugging_mvcc_watcher_total" || value == nil {
		return "", errors.New("no such metric: " + name)
	}
	return string(value[1]), nil
}

// leader returns the name of the node's leader, or nothing if the node is not ready.
func (m *member) leader() string {
	var status struct{ Leader string }
	if m.get("/readyz") != nil {
		json.Unmarshal(m.get("/heartbeat"), &status)
	}
	return status.Leader
}

// get returns the body of a successful response, or nil.
func (m *member) get(path string) []byte {
	response, err := httpClient.Get(m.GRPCURL() + path)
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return nil
	}
	return body
}

func (m *member) Bridge() *bridge { return &m.bridge }

// bridge opens the connections of a member's client, so that a test can break them.
type bridge struct {
	paused      sync.RWMutex
	connections sync.Map
}

func (b *bridge) dial(ctx context.Context, address string) (net.Conn, error) {
	b.paused.RLock()
	defer b.paused.RUnlock()
	connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err == nil {
		b.connections.Store(connection, nil)
	}
	return connection, err
}

func (b *bridge) DropConnections() {
	for connection := range b.connections.Range {
		connection.(net.Conn).Close()
		b.connections.Delete(connection)
	}
}

// PauseConnections blocks new connections.
func (b *bridge) PauseConnections() { b.paused.Lock() }

func (b *bridge) UnpauseConnections() { b.paused.Unlock() }
