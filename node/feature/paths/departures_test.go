package paths

import (
	"net/netip"
	"testing"
)

// TestAnAddressDepartsOnce plays checks. In 'h' the address is here, and in '!' its departure is reported.
func TestAnAddressDepartsOnce(t *testing.T) {
	t.Parallel()
	d, a := departures{}, netip.MustParseAddr("192.0.2.50")
	for i, check := range "....h..h..!...." {
		if got := d.update(a, check == 'h'); got != (check == '!') {
			t.Errorf("check %d reported %v", i, got)
		}
	}
}
