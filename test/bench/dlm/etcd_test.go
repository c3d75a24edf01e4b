//go:build bench

package dlm

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/bench/dlm/rounds"
)

// newEtcd starts three etcd members with default settings, and a client process that takes locks on
// them.
func newEtcd(t *testing.T) func(run) rounds.Result {
	t.Helper()
	bin := rooted(*etcdBin)
	dir, err := testreaper.MkdirTemp(*etcdDir, "bench-etcd-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })

	var peers, clients, all []string
	for i := range 3 {
		peers = append(peers, fmt.Sprintf("127.0.0.1:%d", testproc.FreePort(t)))
		clients = append(clients, fmt.Sprintf("127.0.0.1:%d", testproc.FreePort(t)))
		all = append(all, fmt.Sprintf("e%d=http://%s", i+1, peers[i]))
	}
	for i := range 3 {
		testproc.Start(t, testproc.Spec{Name: fmt.Sprintf("etcd%d", i+1), Args: []string{
			bin, "member", "--name", fmt.Sprintf("e%d", i+1), "--data-dir", filepath.Join(dir, fmt.Sprint(i+1)),
			"--log-level", "error", "--listen-peer-urls", "http://" + peers[i], "--initial-advertise-peer-urls",
			"http://" + peers[i], "--listen-client-urls", "http://" + clients[i], "--advertise-client-urls",
			"http://" + clients[i], "--initial-cluster", strings.Join(all, ","), "--initial-cluster-state", "new",
		}})
	}
	for _, c := range clients {
		awaitPort(t, c)
	}

	cmd := exec.Command(bin, append([]string{"load"}, clients...)...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = in.Close() // makes the client exit
		if err := cmd.Wait(); err != nil {
			t.Errorf("the load on etcd: %v", err)
		}
	})
	ask, answers := json.NewEncoder(in), json.NewDecoder(out)
	return func(r run) (res rounds.Result) {
		if err := ask.Encode(r); err != nil {
			t.Fatal(err)
		}
		if err := answers.Decode(&res); err != nil {
			t.Fatalf("the load generator for etcd exited: %v", err)
		}
		return res
	}
}

// awaitPort waits until addr accepts connections, which a member does once there is a leader.
func awaitPort(t *testing.T, addr string) {
	t.Helper()
	testwait.Until(t, "etcd starts", time.Minute, func() error {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		return c.Close()
	})
}
