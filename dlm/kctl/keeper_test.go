package kctl

import (
	"io"
	"net"
	"testing"
)

// The keeper may be scheduled only after the request has been sent. Its greeting must still arrive.
func TestReleaseWaitsForTheKeeper(t *testing.T) {
	t.Parallel()
	client, keeper := net.Pipe()
	released := make(chan error, 1)
	go func() { released <- release(client) }()
	request := make([]byte, 3)
	if _, err := io.ReadFull(keeper, request); err != nil || string(request) != "end" {
		t.Errorf("request %q: %v", request, err)
	}
	if _, err := keeper.Write([]byte("hello")); err != nil {
		t.Errorf("greeting: %v", err)
	}
	keeper.Close()
	if err := <-released; err != nil {
		t.Error(err)
	}
}
