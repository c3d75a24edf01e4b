package isns

import (
	"net"
	"slices"
	"testing"
)

func TestBusyAddressDoesNotCloseTheOthers(t *testing.T) {
	t.Parallel()
	held, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	busy := held.Addr().String()
	opened, closed, state := listenOn(t.Context(), []string{busy, "127.0.0.1:0"})
	for _, l := range opened {
		_ = l.Close()
	}
	if len(opened) != 1 || !slices.Equal(closed, []string{busy}) || state.Error == "" {
		t.Errorf("opened %d, closed %v, state %+v", len(opened), closed, state)
	}
}
