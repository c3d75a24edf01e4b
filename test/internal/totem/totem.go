// Package totem generates the configuration of Debian's corosync, which tests run alongside
// clusterd.
package totem

import (
	"fmt"
	"strings"
)

// Node is a member of a corosync cluster.
type Node struct{ Name, IP string }

// Config returns a corosync.conf with default timeouts, no encryption, and logging to stderr. The
// node IDs are 1, 2, and so on.
func Config(cluster string, nodes []Node) string {
	var b strings.Builder
	fmt.Fprintf(&b, "totem {\n version: 2\n cluster_name: %s\n transport: knet\n crypto_cipher: none\n crypto_hash: none\n}\n"+
		"logging {\n to_stderr: yes\n to_syslog: no\n to_logfile: no\n}\nquorum {\n provider: "+
		"corosync_votequorum\n}\nnodelist {\n", cluster)
	for i, n := range nodes {
		fmt.Fprintf(&b, " node {\n  ring0_addr: %s\n  nodeid: %d\n  name: %s\n }\n", n.IP, i+1, n.Name)
	}
	b.WriteString("}\n")
	return b.String()
}
