package wildcard

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestOnlyThePortalsOfTheGivenAddressAreSelected(t *testing.T) {
	t.Parallel()
	portals := []ipc.NetworkPortal{{Prefix: "10.0.0.1/24", Port: 3260}, {Prefix: "10.0.1.1/24", Port: 3260},
		{Prefix: "10.0.1.1/24", Port: 3261}, {Prefix: "198.51.100.1/24", Port: 3260}}
	for address, want := range map[string]string{"10.0.1.1": "[10.0.1.1:3260 10.0.1.1:3261]", "10.0.1.2": "[]", "": "[]"} {
		if got := fmt.Sprint(at(portals, address)); got != want {
			t.Errorf("the portals at %q are %s, want %s", address, got, want)
		}
	}
}
