package iscsiadm

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/isns"
)

// isnsTimeout limits an iSNS query. open-iscsi has no setting for it.
const isnsTimeout = 15 * time.Second

// discovery implements -m discovery and -m discoverydb.
func (t *tool) discovery() error {
	if t.kind == "" && t.portal == "" {
		if t.op&^opShow != 0 || t.has("lDp") {
			return refuse(errInvalid, "add -t st -p HOST[:PORT]", "this command needs a discovery address")
		}
		return t.listDiscoveries()
	}
	// Without a type, -m discovery works on an existing SendTargets record.
	untyped := t.mode == "discovery" && !t.has("t")
	m := methods[t.kind]
	switch {
	case untyped:
		m = sendTargets
	case m == nil:
		return refuse(errInvalid, "use -t st or -t isns", "discovery type %q is not supported", t.kind)
	case t.portal == "":
		return fail(errInvalid, "iscsiadm: Please specify portal as <ipaddr>[:<ipport>]")
	}
	e, err := parsePortal(t.portal, m.port)
	if err != nil {
		return err
	}
	a := &discoveryAddress{method: m, host: e.host, port: e.port}
	discovers := t.has("D") || t.mode == "discovery" && (!untyped || t.has("l"))
	if discovers || untyped {
		t.dropAssignments("during a discovery",
			"use -m discoverydb -o update without -D for a discovery setting, or -m node -o update for a node setting")
	}
	switch {
	case t.op&opNonpersistent != 0 && t.op&(opNew|opUpdate|opDelete) != 0:
		return refuse(errInvalid, "remove one of the -o options",
			"-o nonpersistent cannot be combined with an operation that changes records")
	case t.has("l") && !discovers:
		return refuse(errInvalid, "add --discover", "-l has no effect without a discovery")
	}
	if untyped {
		r, err := t.storedDiscovery(a)
		if err == nil && r == nil {
			err = fail(errInvalid, "iscsiadm: Discovery record [%s,%d] not found!", a.host, a.port)
		}
		if err != nil {
			return err
		}
		if !discovers && t.op&(opNew|opUpdate) != 0 {
			return refuse(errInvalid, "use -m discoverydb -t st",
				"-o new and -o update are not supported in discovery mode without -t")
		}
	}
	if !discovers {
		return t.discoveryRecordOp(a)
	}
	return t.discover(a, t.mode == "discovery" && !untyped)
}

// discover queries the address, updates the records, prints the result and logs in for -l. With
// refresh, an existing discovery record first takes the current settings of iscsid.conf.
func (t *tool) discover(a *discoveryAddress, refresh bool) error {
	r, err := t.discoveryRecord(a, refresh)
	if err != nil {
		return err
	}
	found, err := t.query(a, r)
	if err != nil {
		return err
	}
	nodes, err := t.recordDiscovery(a, refresh, found)
	if err != nil {
		return err
	}
	if t.level == 1 {
		t.printTree(nodes, "", true)
	} else {
		for _, e := range found {
			t.printf("%s:%d,%d %s\n", bracket(e.host), e.port, e.tag, e.target)
		}
	}
	if t.has("l") {
		err = t.login(nodes)
	}
	for _, e := range found {
		if t.op&opNonpersistent == 0 || t.has("l") {
			err = cmp.Or(err, e.check())
		}
	}
	return err
}

// recordDiscovery applies the operations of -o to the records, and returns a node for each valid
// endpoint. Without -o it adds, refreshes and deletes records, and preserves the settings made with
// -o update.
func (t *tool) recordDiscovery(a *discoveryAddress, refresh bool, found []endpoint) ([]*node, error) {
	unlock, err := t.lock()
	if err != nil {
		return nil, err
	}
	defer unlock()
	stored, err := t.nodes(everyNode)
	if err != nil {
		return nil, err
	}
	op := cmp.Or(t.op, opNew|opUpdate|opDelete)
	var nodes []*node
	var changes []func() error // Nothing is written until every record is known to be valid.
	for _, e := range found {
		if e.check() != nil {
			continue // discover reports it after it has handled the other targets.
		}
		older := recordsOf(stored, e)
		if op&opUpdate == 0 && len(older) == 1 && (older[0].tag == e.tag || older[0].tag == noTag) {
			nodes = append(nodes, &node{older[0].record, e})
			continue
		}
		inherited := older
		if t.op&opUpdate != 0 {
			inherited = nil
		}
		n, err := t.newNode(e, a.source(), inherited)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
		if op&(opNew|opUpdate) != 0 {
			changes = append(changes, func() error { return n.replace(older) })
		}
	}
	if op&opNonpersistent == 0 {
		r, err := t.discoveryRecord(a, refresh) // Another command may have updated it during the query.
		if err != nil {
			return nil, err
		}
		changes = slices.Insert(changes, 0, r.save)
	}
	for _, change := range changes {
		if err := change(); err != nil {
			return nil, err
		}
	}
	// As in open-iscsi, an empty response deletes nothing. The target may just be starting.
	if len(found) == 0 {
		return nil, fail(errNone, "iscsiadm: No portals found")
	}
	if op&opDelete != 0 {
		_, err = t.removeIdle(slices.DeleteFunc(stored, func(n *node) bool {
			return n.source() != a.source() || slices.ContainsFunc(found, n.same)
		}))
	}
	return nodes, err
}

// query returns the targets and portals that the address reports, each of them once.
func (t *tool) query(a *discoveryAddress, r *record) ([]endpoint, error) {
	r, err := t.usable(r)
	if err != nil {
		return nil, err
	}
	name, alias, err := t.initiatorName()
	if err != nil {
		return nil, err
	}
	at := endpoint{host: a.host, port: a.port}
	var all []endpoint
	if a.method == sendTargets {
		all, err = t.querySendTargets(at, r, initiator.Config{InitiatorName: name, InitiatorAlias: alias})
	} else {
		all, err = t.queryISNS(at, name)
	}
	var out []endpoint
	for _, e := range all {
		e.target = iscsi.NormalizeName(e.target)
		if !slices.ContainsFunc(out, e.same) {
			out = append(out, e)
		}
	}
	return out, err
}

func (t *tool) queryISNS(at endpoint, name string) (out []endpoint, err error) {
	ctx, cancel := context.WithTimeout(t.ctx, isnsTimeout)
	defer cancel()
	targets, err := isns.Targets(ctx, at.address(), name)
	if err != nil {
		return nil, fail(errISNS, "iscsiadm: Could not perform iSNS discovery: %v", err)
	}
	for _, f := range targets {
		out = append(out, endpoint{f.Target, f.Portal.Addr().String(), int(f.Portal.Port()), int(f.Tag)})
	}
	return out, nil
}

func (t *tool) querySendTargets(at endpoint, r *record, cfg initiator.Config) (out []endpoint, err error) {
	if cfg.CHAP, err = t.chap(r, discoveryAuth); err != nil {
		return nil, err
	}
	want := iscsi.DefaultWant()
	want.MaxRecv = r.number("discovery.sendtargets.iscsi.MaxRecvDataSegmentLength") &^ 3
	cfg.Want, cfg.LoginTimeout = &want, r.seconds("discovery.sendtargets.timeo.login_timeout")
	ctx, cancel := context.WithTimeout(t.ctx, cfg.LoginTimeout)
	defer cancel()
	targets, err := initiator.Discover(ctx, at.address(), cfg)
	if err != nil {
		code := codeOf(err)
		return nil, fail(code, "iscsiadm: cannot make connection to %s: %v\n"+
			"iscsiadm: Could not perform SendTargets discovery: %s", at.host, err, reasons[code])
	}
	for _, x := range targets {
		for _, p := range x.Portals {
			tag := 1
			if p.HasTPGT {
				tag = int(p.TPGT)
			}
			out = append(out, endpoint{x.Name, p.Host, int(p.Port), tag})
		}
	}
	return out, nil
}
