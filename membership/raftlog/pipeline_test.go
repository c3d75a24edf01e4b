package raftlog

import (
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Raft stops reading responses when a follower rejects an entry. The requests that Raft sends until
// it notices must not block on that reader (hashicorp/raft#612).
func TestPipelineWithoutReader(t *testing.T) {
	t.Parallel()
	open := func() *contacts {
		tr, err := raft.NewTCPTransport("127.0.0.1:0", nil, 2, time.Hour, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		return newContacts(tr, env.Real{}, nil)
	}
	from, to := open(), open()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range uint64(5) {
			rpc := <-to.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{LastLog: i}, nil)
		}
	}()
	p, err := from.AppendEntriesPipeline("to", to.LocalAddr())
	if err != nil {
		t.Fatal(err)
	}
	sent := make(chan error, 5)
	go func() {
		for range 5 {
			_, err := p.AppendEntries(&raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 7}, &raft.AppendEntriesResponse{})
			sent <- err
		}
	}()
	for i := range 5 {
		select {
		case err := <-sent:
			if err != nil {
				t.Fatal(err)
			}
		case <-time.After(patience):
			t.Fatalf("request %d waits for a reader of answers", i)
		}
	}
	for i := range uint64(5) {
		if f := <-p.Consumer(); f.Response().LastLog != i || f.Response().Success {
			t.Errorf("answer %d is %+v", i, f.Response())
		}
	}
	<-done
	if err := p.Close(); err != nil {
		t.Error(err)
	}
	for _, c := range []*contacts{from, to} {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
}
