package notify

import (
	"slices"
	"testing"
)

func TestEveryPeerWithQuorumGetsATurn(t *testing.T) {
	t.Parallel()
	peers := map[string]peerState{"a": {Quorate: true}, "b": {}, "c": {Quorate: true}, "d": {Quorate: true}}
	for failures, want := range map[int][]string{1: {"a", "c"}, 2: {"d", "a"}, 3: {"c", "d"}} {
		if got := relayOrder(peers, failures); !slices.Equal(got, want) {
			t.Errorf("after %d failures: got %v, want %v", failures, got, want)
		}
	}
	if got := relayOrder(nil, 1); got != nil {
		t.Errorf("without peers: %v", got)
	}
}
