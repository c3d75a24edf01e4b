package wildcard

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestOnSharedNetworks(t *testing.T) {
	t.Parallel()
	portals := func(prefixes ...string) (out []ipc.NetworkPortal) {
		for _, p := range prefixes {
			out = append(out, ipc.NetworkPortal{Prefix: p, Port: 3260})
		}
		return out
	}
	all := map[string][]ipc.NetworkPortal{
		"n1": portals("10.0.0.1/24", "10.0.1.1/24", "172.17.0.1/16", "192.168.122.1/24"),
		"n2": portals("10.0.0.2/24", "10.0.1.2/24", "172.17.0.1/16"),
	}
	if got, want := fmt.Sprint(OnSharedNetworks(all, "n1")), "[10.0.0.1:3260 10.0.1.1:3260]"; got != want {
		t.Errorf("the portals of n1 are %s, want %s", got, want)
	}
}
