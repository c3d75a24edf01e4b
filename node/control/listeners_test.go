package control

import "testing"

func TestNewMemberNeedsItsListenAddresses(t *testing.T) {
	t.Parallel()
	d := &Daemon{}
	for raft, refused := range map[string]bool{":7421": false, "127.0.0.1:7421": false, "203.0.113.77:7421": true} {
		d.cfg.Listen.Raft = raft
		if err := d.refuseMissingAddress(t.Context()); (err != nil) != refused {
			t.Errorf("%s: %v", raft, err)
		}
	}
}
