package resource

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
)

func TestAnEditIsRefusedForANASAddressOnNoNetwork(t *testing.T) {
	s := spec(of("nas", "nas", "directory", "/srv/a", "address", "192.0.2.60/24"))
	m := &Machine{Addresses: new(bouncing)}
	if err := m.Startable(t.Context(), s, s); !errors.Is(err, floatingip.ErrNoNetwork) {
		t.Errorf("the edit would stop a working file server: %v", err)
	}
}
