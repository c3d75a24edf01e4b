package cluster

import "github.com/blockhouse-san/blockhouse/internal/env"

// UseRealBootID gives the node the boot ID of this machine instead of a simulated one. The binaries
// of a release always use the real one, so their replacement would otherwise look like a reboot.
func (n *Node) UseRealBootID() {
	n.c.t.Helper()
	var err error
	if n.boot, err = env.BootID(); err != nil {
		n.c.t.Fatal(err)
	}
}

// BootID returns the boot ID with which the node runs, or will start next.
func (n *Node) BootID() string { return n.boot }
