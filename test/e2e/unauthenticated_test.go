package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// falseToken is the ID of a token that no cluster has issued.
const falseToken = "zzfalsezz"

// cost is a node's resource usage: the memory of its control process and storage worker, and the
// sizes of its log file and Raft database.
type cost struct{ rss, worker, log, raft int64 }

// memoryOf returns the resident memory of a process in bytes.
func memoryOf(t *testing.T, pid int) int64 {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	var kib int64
	if _, rest, ok := strings.Cut(string(b), "VmRSS:"); ok {
		if _, err := fmt.Sscan(rest, &kib); err != nil {
			t.Fatal(err)
		}
	}
	return kib << 10
}

func costOf(t *testing.T, n *cluster.Node) cost {
	t.Helper()
	size := func(name string) int64 {
		fi, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		return fi.Size()
	}
	w, err := n.Worker(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	return cost{rss: memoryOf(t, n.Proc().PID()), worker: memoryOf(t, w.PID),
		log: size(n.Proc().LogPath()), raft: size(filepath.Join(n.Dir, "data/raft/raft.db"))}
}

// invalidJoin sends a node a join request with an invalid token and returns the response.
func invalidJoin(ctx context.Context, addr string, i int) (string, error) {
	body := fmt.Sprintf(`{"request":"r%d","token":"%s","proof":"%064d","csr":"%s","node":{"name":"x%d","boot_id":"b",`+
		`"format":9,"addresses":{"raft":"192.0.2.1:1"}}}`, i, falseToken, 0, strings.Repeat("y", 30<<10), i)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr+"/v1/cluster/join", strings.NewReader(body))
	if err != nil {
		return "", err
	}
	tr := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} //nolint:gosec // it is our own node
	defer tr.CloseIdleConnections()
	resp, err := (&http.Client{Transport: tr}).Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return string(b), err
}

// incompleteJoin starts a 4 MiB request but sends only size bytes of its body. The connection stays open
// until ctx is done.
func incompleteJoin(ctx context.Context, addr string, size int) {
	c, err := (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}).DialContext(ctx, "tcp", addr) //nolint:gosec // it is our own node
	if err != nil {
		return // the node has reached its connection limit
	}
	defer c.Close()
	if _, err := fmt.Fprintf(c, "POST /v1/cluster/join HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", 4<<20,
		strings.Repeat(" ", size)); err == nil {
		<-ctx.Done()
	}
}

// discover opens the i-th discovery session, for an initiator that is in no ACL, and sends no
// request in it. The connection stays open until ctx is done.
func discover(ctx context.Context, addr string, i int) {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return
	}
	defer c.Close()
	keys := fmt.Sprintf("InitiatorName=iqn.2026-11.example:x%d\x00SessionType=Discovery\x00", i)
	pdu := make([]byte, 48, 48+len(keys)+3) // a login request, RFC 7143 11.12
	pdu[0], pdu[1] = 0x43, 0x87             // go directly to the full feature phase
	binary.BigEndian.PutUint32(pdu[4:], uint32(len(keys)))
	pdu[8] = 0x80 // a random-format ISID
	binary.BigEndian.PutUint32(pdu[10:], uint32(i))
	pdu = append(pdu, keys...)
	for len(pdu)%4 != 0 {
		pdu = append(pdu, 0)
	}
	if _, err := c.Write(pdu); err == nil {
		<-ctx.Done()
	}
}

// TestUnauthenticatedClientsUseBoundedResources checks that clients without a certificate and with an invalid token cost
// the cluster no significant memory, no Raft log entry and no lease, and only a few log lines. A
// node with a valid token must be able to join meanwhile. In the soak tier, the test sends
// 10000 requests within a minute.
func TestUnauthenticatedClientsUseBoundedResources(t *testing.T) {
	// This test is not parallel, because its flood starves the clients of other tests in this process.
	joins, halves, within := 600, 90, 4*time.Second
	if testproc.Selected(t, testproc.Soak) {
		joins, halves, within = 10000, 1000, time.Minute
	}
	c := cluster.New(t, 3).Up()
	late := c.Add("n4")
	late.Start()
	three := c.Nodes[:3]
	before := map[string]cost{}
	for _, n := range three {
		before[n.Name] = costOf(t, n)
	}

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for i := range halves {
		wg.Go(func() {
			select {
			case <-time.After(within * time.Duration(i) / time.Duration(halves)):
				wg.Go(func() { discover(ctx, three[i%3].IP+":3260", i) })
				incompleteJoin(ctx, three[i%3].IP+":7420", 3<<20>>(i%2*6))
			case <-ctx.Done():
			}
		})
	}
	var denied, broken atomic.Int64
	var crowd sync.WaitGroup
	const at = 16 // concurrent clients
	for k := range at {
		crowd.Go(func() {
			for i := k; i < joins && ctx.Err() == nil; i += at {
				due := time.After(within * at / time.Duration(joins))
				switch a, err := invalidJoin(ctx, three[i%3].IP+":7420", i); {
				case err != nil:
					broken.Add(1) // displaced by other connections
				case strings.Contains(a, `"denied"`):
					denied.Add(1)
				default:
					t.Errorf("a false token: %s", a)
				}
				<-due
			}
		})
	}
	time.Sleep(within / 3)
	late.Join(c.Node("n2"))
	crowd.Wait()

	t.Logf("%d refused, %d broken off", denied.Load(), broken.Load())
	if denied.Load() < int64(joins/2) {
		t.Errorf("only %d of %d invalid joins received a response", denied.Load(), joins)
	}
	for _, n := range three {
		after, old := costOf(t, n), before[n.Name]
		t.Logf("%s: memory %d → %d and %d → %d MiB, log %d → %d KiB, raft.db %d → %d KiB", n.Name, old.rss>>20, after.rss>>20,
			old.worker>>20, after.worker>>20,
			old.log>>10, after.log>>10, old.raft>>10, after.raft>>10)
		if after.rss > old.rss+64<<20 {
			t.Errorf("%s: control has grown from %d to %d MiB", n.Name, old.rss>>20, after.rss>>20)
		}
		if after.worker > old.worker+64<<20 {
			t.Errorf("%s: the storage worker has grown from %d to %d MiB", n.Name, old.worker>>20, after.worker>>20)
		}
		db, err := os.ReadFile(filepath.Join(n.Dir, "data/raft/raft.db"))
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(db, []byte(falseToken)) || after.raft > old.raft+1<<20 {
			t.Errorf("%s: false joins are in the Raft log: %d → %d KiB", n.Name, old.raft>>10, after.raft>>10)
		}
		lines := 0
		for l := range strings.Lines(n.Logs()) {
			if strings.Contains(l, falseToken) || strings.Contains(l, "connection failed") ||
				strings.Contains(l, "unauthenticated request refused") {
				lines++
			}
			if len(l) > 2000 && strings.Contains(l, "yyyy") {
				t.Errorf("%s: a line of %d bytes: %.200s", n.Name, len(l), l)
			}
		}
		if lines > 12 {
			t.Errorf("%s: %d log lines about unauthenticated clients", n.Name, lines)
		}
		if ev := eventsOf(t, n, "node.lost"); len(ev) > 0 {
			t.Errorf("%s: %+v", n.Name, ev)
		}
	}
	allOnline(c, c.Leader())
	s, err := c.Leader().Status()
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range s.Nodes {
		if n.Incarnation != 1 {
			t.Errorf("%s was evicted: incarnation %d", n.Name, n.Incarnation)
		}
	}
}
