package netcheck

import (
	"strings"
	"testing"
)

func TestGossipUsesTheAddressesThatArePresent(t *testing.T) {
	t.Parallel()
	for absent, want := range map[string]string{
		"":           "10.0.0.1:7 10.0.1.1 ",
		"10.0.0.1:7": "10.0.1.1:7  10.0.0.1:7",
		"10.0.1.1:7": "10.0.0.1:7  10.0.1.1:7",
	} {
		bind, alt, missing := gossipBinds("10.0.0.1:7", "10.0.1.1", func(addr string) bool { return addr == absent })
		if got := strings.Join([]string{bind, alt, missing}, " "); got != want {
			t.Errorf("without %q: %q, want %q", absent, got, want)
		}
	}
}
