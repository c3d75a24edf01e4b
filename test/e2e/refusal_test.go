package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestRefusals checks that the Raft port and the API port refuse callers that are not current
// members, and that the node logs the reason for each of the test's own requests.
func TestRefusals(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	other := cluster.New(t, 1)
	other.Name = "other"
	o1 := other.Nodes[0]
	o1.Start()
	o1.Init()
	n1, n2 := c.Nodes[0], c.Nodes[1]

	ours, err := pki.LoadFiles(filepath.Join(n2.Dir, "data", "pki"))
	if err != nil {
		t.Fatal(err)
	}
	theirs, err := pki.LoadFiles(filepath.Join(o1.Dir, "data", "pki"))
	if err != nil {
		t.Fatal(err)
	}
	// Get n2 evicted and readmitted, so that incarnation 1 is outdated.
	n2.Kill()
	c.Wait("n2 is lost", 60*time.Second, func() (bool, string) {
		s, err := n1.Status()
		if err != nil {
			return false, err.Error()
		}
		return s.Nodes[1].State == api.NodeLost, string(s.Nodes[1].State)
	})
	n2.Start()
	var now uint64 // 2, or more if a busy machine caused another eviction
	c.Wait("n2 is back in another incarnation", 60*time.Second, func() (bool, string) {
		s, err := n1.Status()
		if err != nil {
			return false, err.Error()
		}
		now = s.Nodes[1].Incarnation
		return s.Nodes[1].State == api.NodeOnline && now >= 2, cluster.JSON(s.Nodes[1])
	})

	// The API port must not offer HTTP/2, because an HTTP/2 session would start before the
	// certificate is validated.
	h2 := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"}}
	if conn, err := tls.Dial("tcp", n1.IP+":7420", h2); err == nil {
		_ = conn.Close()
		t.Error("the API port speaks HTTP/2")
	} else if !strings.Contains(err.Error(), "application protocol") {
		t.Errorf("a client of HTTP/2 alone: %v", err)
	}

	// The node accepts the same certificate with the current incarnation.
	from := c.Spare()
	if got := getAPIFrom(t, from, &ours.Cert, fmt.Sprint(now), n1); !strings.Contains(got.response, `"cluster": "demo"`) {
		t.Errorf("n2 in incarnation %d received %s", now, tail(got.response, 300))
	}
	if got := dialRaft(t, ours, now, n1); got.response != "" {
		t.Errorf("n2 in incarnation %d received %q", now, got.response)
	}

	// A node logs only the first API refusal for each caller and reason at once. It logs the last
	// of the later ones after a minute, or when it stops. The real n2 may have caused the first,
	// with a request that was in flight when n2 was readmitted. So n2 stops before the test's
	// requests, which makes them the last ones, and n1 stops before the test reads its log.
	getAPI(t, &ours.Cert, "1", n1) // such a request of n2, so that every run covers this case
	n2.Stop()
	cases := []struct {
		name      string
		raft, api attempt
		reason    string // reason must be in the log.
		word      string // word must be in the response.
	}{
		// dialRaft would reject n1's certificate before n1 could reject ours.
		{"a node of a second cluster", dialBareFrom(t, from, &theirs.Cert, n1),
			getAPIFrom(t, from, &theirs.Cert, "1", n1), "other-cluster", "cluster"},
		{"an old incarnation", dialRaft(t, ours, 1, n1), getAPIFrom(t, from, &ours.Cert, "1", n1), "old-incarnation",
			"incarnation"},
		{"no certificate", dialBareFrom(t, from, nil, n1), getAPIFrom(t, from, nil, "1", n1), "no-certificate", "certificate"},
	}
	n1.Stop()
	log := strings.Split(n1.Logs(), "\n")
	for _, x := range cases {
		t.Run(x.name, func(t *testing.T) {
			for message, got := range map[string]attempt{"cluster stream refused": x.raft, "API request refused": x.api} {
				if !strings.Contains(got.response, x.word) {
					t.Errorf("%s: the response %q does not name the %s", message, got.response, x.word)
				}
				if !slices.ContainsFunc(log, func(l string) bool {
					return strings.Contains(l, message) && strings.Contains(l, x.reason) &&
						strings.Contains(l, strconv.Quote(got.mark))
				}) {
					t.Errorf("no log line has %q, %q and %q; the log ends with:\n%s", message, x.reason, got.mark,
						tail(n1.Logs(), 4000))
				}
			}
			if !t.Failed() {
				t.Logf("PROOF refused on the Raft and the API port; the log gives the reason %s for both requests", x.reason)
			}
		})
	}
}

// attempt is the outcome of one request to a node.
type attempt struct {
	response string
	mark     string // mark is a value that the node logs for this request only.
}

// dialFrom connects from the given IP address, or from any address if from is empty.
func dialFrom(t *testing.T, from, to string) (net.Conn, error) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: time.Minute}
	return d.DialContext(t.Context(), "tcp", to)
}

func tail(s string, n int) string {
	if len(s) > n {
		return s[len(s)-n:]
	}
	return s
}

// dialRaft opens a Raft stream with valid keys and claims the given incarnation. The response is
// the text of the refusal, or "" if there was none. The mark is the boot ID.
func dialRaft(t *testing.T, f *pki.Files, inc uint64, to *cluster.Node) attempt {
	t.Helper()
	bootID := fmt.Sprintf("test-boot-%d", inc)
	empty, err := machines.New(zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	mux, err := raftlog.NewMux(raftlog.MuxConfig{Files: f, Cluster: empty, BootID: bootID, Incarnation: func() uint64 {
		return inc
	}, Log: zaptest.NewLogger(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer mux.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, conn, err := mux.Dial(ctx, to.IP+":7421", raftlog.ALPNRaft, "")
	if err != nil {
		return attempt{err.Error(), bootID}
	}
	_ = conn.Close()
	return attempt{"", bootID}
}

// dialBare returns the response of dialBareFrom for any source address.
func dialBare(t *testing.T, cert *tls.Certificate, to *cluster.Node) string {
	t.Helper()
	return dialBareFrom(t, "", cert, to).response
}

// dialBareFrom opens a TLS connection to the Raft port, with cert if it is not nil. The mark is the
// connection's source address.
func dialBareFrom(t *testing.T, from string, cert *tls.Certificate, to *cluster.Node) attempt {
	t.Helper()
	cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{raftlog.ALPNRaft}, MinVersion: tls.VersionTLS13}
	if cert != nil {
		cfg.Certificates = []tls.Certificate{*cert}
	}
	conn, err := dialFrom(t, from, to.IP+":7421")
	if err != nil {
		return attempt{response: err.Error()}
	}
	c := tls.Client(conn, cfg)
	mark := c.LocalAddr().String()
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	// Send a partial frame instead of a hello, as a port scanner might.
	_, _ = c.Write(bytes.Repeat([]byte{0}, 64))
	b, err := io.ReadAll(c)
	if len(b) == 0 && err != nil {
		return attempt{err.Error(), mark}
	}
	return attempt{string(b), mark}
}

// getAPI returns the response of getAPIFrom for any source address.
func getAPI(t *testing.T, cert *tls.Certificate, inc string, to *cluster.Node) string {
	t.Helper()
	return getAPIFrom(t, "", cert, inc, to).response
}

// getAPIFrom requests the node's status. The mark is the connection's source address.
func getAPIFrom(t *testing.T, from string, cert *tls.Certificate, inc string, to *cluster.Node) attempt {
	t.Helper()
	cfg := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13}
	if cert != nil {
		cfg.Certificates = []tls.Certificate{*cert}
	}
	conn, err := dialFrom(t, from, to.IP+":7420")
	if err != nil {
		return attempt{response: err.Error()}
	}
	defer conn.Close()
	mark := conn.LocalAddr().String()
	dial := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	h := &http.Client{Transport: &http.Transport{TLSClientConfig: cfg, DialContext: dial}, Timeout: time.Minute}
	defer h.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+to.IP+":7420"+api.PathStatus, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("X-Blockhouse-Incarnation", inc)
	resp, err := h.Do(req)
	if err != nil {
		return attempt{err.Error(), mark}
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	if resp.StatusCode >= 400 {
		var eb api.ErrorBody
		if err := json.Unmarshal(b, &eb); err != nil || eb.Error == nil || eb.Error.Code != api.CodeDenied {
			t.Errorf("refused with %s: %s", resp.Status, b)
		}
	}
	return attempt{string(b), mark}
}
