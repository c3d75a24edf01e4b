package isns

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

func TestAnIPv6NetworkSharesTheRateLimitAndTheLog(t *testing.T) {
	t.Parallel()
	s, _, logs := observedServer()
	s.mu.pace = map[netip.Addr]*tokenBucket{}
	canceled, cancel := context.WithCancel(t.Context()) // A delayed change fails instead of waiting.
	cancel()
	for i := range changeBurst + 1 {
		from := netip.MustParseAddr(fmt.Sprintf("2001:db8::%x", i))
		if err := s.wait(canceled, from); (err != nil) != (i == changeBurst) {
			t.Errorf("change %d: %v", i, err)
		}
		s.logRefusal(from, &wire.Message{Attrs: []wire.Attr{wire.Str(wire.NodeName, "iqn.\u009b")}}, "\u009b")
	}
	if err := s.wait(canceled, netip.MustParseAddr("2001:db8:0:1::1")); err != nil {
		t.Errorf("another network: %v", err)
	}
	if logs.Len() != 1 || strings.Contains(fmt.Sprint(logs.All()[0].ContextMap()), "\u009b") {
		t.Errorf("logged %q, want one line without control characters", fmt.Sprint(logs.All()))
	}
}

// The manual promises 256 targets with 4,096 combinations of targets and portals.
func TestTheLargestEntityFitsTheQuota(t *testing.T) {
	t.Parallel()
	r := &registrant{t, isns.New(isns.Rules{Period: period, Quota: quota})}
	attrs, text := []wire.Attr{wire.Ask(wire.Delimiter)}, strings.Repeat("a", 255)
	for i := range 256 {
		attrs = append(attrs, wire.Str(wire.NodeName, fmt.Sprintf("iqn.x:%0217d", i)), wire.Num(wire.NodeType, wire.TypeTarget),
			wire.Str(wire.NodeAlias, text), wire.Str(wire.NodeAuth, text))
	}
	for i := range 16 {
		attrs = append(attrs, wire.Addr(wire.PortalIP, netip.MustParseAddr("127.0.0.1")), wire.Num(wire.PortalPort, uint32(1+i)),
			wire.Str(wire.PortalName, text))
	}
	r.do(wire.DevAttrReg, "iqn.x:array", attrs...)
}

func TestStatusListsAFewConflicts(t *testing.T) {
	t.Parallel()
	r := &registrant{t, isns.New(isns.Rules{Period: period})}
	for i := range maxConflicts + 2 {
		name, id := fmt.Sprint("iqn.x:t", i), wire.Str(wire.EntityID, fmt.Sprint("client", i))
		r.do(wire.DevAttrReg, name, id, wire.Ask(wire.Delimiter), id, wire.Str(wire.NodeName, name))
	}
	db := isns.New(isns.Rules{})
	for id, e := range r.db.Entities {
		db.Entities[id], db.Reserved = e, append(db.Reserved, e.Source)
	}
	got := conflictProblems(db)
	if len(got) != maxConflicts || got[0].Command != "clusteradm isns remove client0" ||
		got[0].Code != api.ProblemISNSClientConflict || got[0].Name != "client0" ||
		!strings.Contains(got[maxConflicts-1].Action, "2 more clients") {
		t.Errorf("problems: %+v", got)
	}
}
