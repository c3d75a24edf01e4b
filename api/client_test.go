package api

import (
	"crypto/tls"
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
)

// The error for an unreachable daemon names the machine to check.
func TestUnreachable(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := ln.Addr().String()
	ln.Close()
	for _, c := range []struct {
		client *Client
		next   string
	}{
		{Dial(filepath.Join(t.TempDir(), "none")), "systemctl status clusterd"},
		{DialTLS(addr, &tls.Config{}), "systemctl status clusterd, on 127.0.0.1"},
	} {
		defer c.client.Close()
		_, err := Get[Done](t.Context(), c.client, PathStatus)
		if e := AsError(err); err == nil || e.Code != CodeUnreachable || e.Next != c.next {
			t.Errorf("%+v, want next %q", e, c.next)
		}
	}
}

// The client distinguishes a wrong port from a daemon that is not running.
func TestWrongPort(t *testing.T) {
	t.Parallel()
	for _, network := range []string{"tcp", "unix"} {
		addr := "127.0.0.1:0"
		if network == "unix" {
			addr = filepath.Join(t.TempDir(), "s")
		}
		ln, err := net.Listen(network, addr)
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan struct{})
		go func() {
			defer close(done)
			c, err := ln.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			_, _ = c.Read(make([]byte, 1024))
			_, _ = c.Write([]byte("refused: no stream of ours\n"))
		}()
		client := Dial(addr)
		if network == "tcp" {
			client = DialTLS(ln.Addr().String(), &tls.Config{})
		}
		_, err = Get[Done](t.Context(), client, PathStatus)
		if e := AsError(err); err == nil || e.Code != CodeUnreachable || !strings.Contains(e.Next, "listen.api") {
			t.Errorf("%s: %v", network, err)
		}
		client.Close()
		ln.Close()
		<-done
	}
}

// HostStatus takes the cluster's status from the leader and the node's own fields from the node.
func TestHostStatus(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		st := Status{Node: "n1", Version: "2", Index: 7}
		if r.Header.Get(HeaderForwarded) != "" {
			st = Status{Node: "n2", Version: "1", OldWorkers: []string{"locks"}, Index: 5}
		}
		_ = json.NewEncoder(w).Encode(st)
	})}
	go func() { _ = s.Serve(l) }()
	defer s.Close()
	c := Dial(socket)
	defer c.Close()
	for range 2 { // HostStatus must not modify the client
		st, err := HostStatus(t.Context(), c)
		if err != nil || st.Node != "n2" || st.Version != "1" || len(st.OldWorkers) != 1 || st.Index != 7 {
			t.Errorf("%+v, %v", st, err)
		}
	}
}
