package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// An iSNS client can neither add its portal to a target of the cluster nor take the space of other
// clients and of the operator.
func TestISNSClientLimits(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n1, greedy, other := c.Nodes[0], c.Spare(), c.Spare()
	do := func(command string) string {
		t.Helper()
		out, err := n1.Command(t.Context(), command)
		if err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
		return out
	}
	port := uint32(10000)
	register := func(from, id string, targets ...string) error {
		t.Helper()
		conn, err := dialFrom(t, from, n1.IP+":3205")
		if err != nil {
			t.Fatal(err)
		}
		client := isns.NewClient(conn)
		defer client.Close()
		port++
		attrs := []wire.Attr{wire.Str(wire.NodeName, targets[0]), wire.Str(wire.EntityID, id), wire.Ask(wire.Delimiter),
			wire.Str(wire.EntityID, id), wire.Addr(wire.PortalIP, netip.MustParseAddr(from)), wire.Num(wire.PortalPort, port)}
		for _, name := range targets {
			attrs = append(attrs, wire.Str(wire.NodeName, name), wire.Num(wire.NodeType, wire.TypeTarget),
				wire.Str(wire.NodeAlias, strings.Repeat("a", 250)))
		}
		_, err = client.Do(t.Context(), &wire.Message{Function: wire.DevAttrReg, Attrs: attrs})
		return err
	}
	do("clusteradm isns enable")
	c.Wait("the port is open", time.Minute, func() (bool, string) {
		out := do("clusteradm isns show")
		return strings.Contains(out, "open"), out
	})

	const host = "iqn.2026-01.org.example:host"
	do("clusteradm target create first")
	prefix := strings.TrimSuffix(strings.TrimSpace(do("clusteradm target list -o name")), "first")
	for i, id := range []string{"other.example.com", "..", "--help", "a b/$(c)'"} {
		name := fmt.Sprint("db", i)
		if err := register(greedy, id, prefix+name); err != nil {
			t.Fatal(err)
		}
		do("clusteradm target create " + name)
		do("clusteradm acl add " + name + " " + host)
		do("clusteradm lun create " + name + " --target " + name + " --size 4M")
		found, err := isns.Targets(t.Context(), n1.IP, host)
		if err != nil || len(found) != i+1 || strings.Contains(fmt.Sprint(found), greedy+":") {
			t.Errorf("the host finds %v, want only the cluster's portal for each target: %v", found, err)
		}
		var remove string
		c.Wait("status reports the conflict", time.Minute, func() (bool, string) {
			commands, status := n1.Told(t.Context())
			for _, command := range commands {
				if strings.HasPrefix(command, "clusteradm isns remove ") {
					remove = command
				}
			}
			return remove != "" && strings.Contains(status, string(api.ProblemISNSClientConflict)) &&
				strings.Contains(status, greedy), status
		})
		if strings.ContainsAny(remove, "$'(") {
			t.Errorf("status advises %s", remove)
		}
		do(remove)
		if _, status := n1.Told(t.Context()); strings.Contains(status, string(api.ProblemISNSClientConflict)) {
			t.Errorf("status after %s:\n%s", remove, status)
		}
	}

	var err error
	for i := 0; err == nil; i++ {
		if i == 20 {
			t.Fatal("one address has stored more than 1 MiB")
		}
		var names []string
		for k := range 150 {
			names = append(names, fmt.Sprintf("iqn.2026-01.org.example:%d.%d", i, k))
		}
		err = register(greedy, fmt.Sprint("e", i), names...)
	}
	if !errors.Is(err, wire.Busy) || !strings.Contains(n1.Logs(), "would exceed its quota") {
		t.Errorf("the registration beyond the quota: %v; the log ends with:\n%s", err, tail(n1.Logs(), 1000))
	}
	if err := register(other, "array.example.com", "iqn.2026-01.org.example:array"); err != nil {
		t.Errorf("another client: %v", err)
	}
	do("clusteradm isns domain add mysql db0 " + host)
}
