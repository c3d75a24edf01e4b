package ipc

import (
	"net"
	"slices"
	"testing"
)

// A worker sends requests as soon as it has accepted a connection, which may be before its hello.
func TestARequestMayOvertakeTheHello(t *testing.T) {
	t.Parallel()
	ours, theirs := net.Pipe()
	go func() {
		worker := NewConn(theirs)
		defer worker.Close()
		if _, _, err := worker.Recv(); err == nil {
			_ = worker.Send(TRequest, Request{Seq: 1})
			_ = worker.Send(THello, WorkerHello{Protocol: Protocol})
			_ = worker.Send(TRequest, Request{Seq: 2})
		}
	}()
	c := &Control{conn: NewConn(ours), heard: NewLists()}
	defer c.Close()
	if err := c.hello(ControlHello{}); err != nil {
		t.Fatal(err)
	}
	var got []uint64
	_ = c.Run(func(Report) {}, func(r Request) { got = append(got, r.Seq) }) // ends when the worker closes
	if !slices.Equal(got, []uint64{1, 2}) {
		t.Errorf("got the requests %v", got)
	}
}
