package iscsiadm

import (
	"fmt"
	"slices"
	"strings"
)

var errNoRecords = fail(errNone, "iscsiadm: No records found")

// node implements -m node.
func (t *tool) node() error {
	switch {
	case t.has("UuRs"):
		return t.sessionsOf()
	case t.op == opNew:
		return t.nodeNew()
	}
	changes := t.op == opDelete || t.op == opUpdate
	sel, err := t.selection(changes || t.has("lL"))
	if err != nil {
		return err
	}
	if changes {
		return t.changeNodes(sel)
	}
	list := t.target == "" && t.portal == "" && !t.has("olLI")
	if list && t.level > 1 {
		return errLevel(t.level)
	}
	nodes, err := t.selectedNodes(sel)
	switch {
	case err != nil:
		return err
	case t.has("L"):
		return t.loginByStartup(nodes)
	case t.has("l"):
		return t.login(nodes)
	case list && t.level == 1:
		t.printTree(nodes, "", true)
	case list:
		for _, n := range nodes {
			t.printf("%s:%d,%d %s\n", bracket(n.host), n.port, uint32(int32(n.tag)), n.target)
		}
	default:
		for _, n := range nodes {
			fmt.Fprint(t.Out, n.text(t.has("S")))
		}
	}
	return nil
}

func errLevel(level int) error {
	return fail(errInvalid, "iscsiadm: Invalid info level %d. Try 0 or 1.", level)
}

// selectedNodes returns the selected records, and fails if there are none.
func (t *tool) selectedNodes(sel selection) ([]*node, error) {
	nodes, err := t.nodes(sel)
	if err != nil || len(nodes) > 0 {
		return nodes, err
	}
	if sel.tag != noTag {
		sel.tag = noTag
		if others, _ := t.nodes(sel); len(others) > 0 {
			return nil, refuse(errNone, "omit the tag from -p", "No records found: the portal has the group tag %d",
				others[0].tag)
		}
	}
	return nil, errNoRecords
}

// nodeNew implements -o new. If the portal already has a record, nodeNew refreshes that record.
func (t *tool) nodeNew() error {
	if t.target == "" || t.portal == "" {
		return refuse(errInvalid, "give both options", "a new record needs -T TARGET and -p HOST[:PORT]")
	}
	e, err := parsePortal(t.portal, portISCSI)
	if err != nil {
		return err
	}
	e.target = t.target
	unlock, err := t.lock()
	if err != nil {
		return err
	}
	defer unlock()
	older, err := t.nodes(selection{target: e.target, hosts: []string{e.host}, port: e.port, tag: noTag})
	if err != nil {
		return err
	}
	stored, from := e, source{kind: static}
	for _, old := range older {
		if e.tag == noTag && old.tag != noTag {
			stored, from = old.endpoint, old.source()
		}
	}
	n, err := t.newNode(stored, from, older)
	if err != nil {
		return err
	}
	if err := n.replace(older); err != nil {
		return err
	}
	t.printf("New iSCSI node [tcp:[hw=,ip=,net_if=,iscsi_if=default] %s,%d %s] added\n", e.portal(), e.tag, e.target)
	return nil
}

// changeNodes implements -o update and -o delete.
func (t *tool) changeNodes(sel selection) error {
	if t.op == opUpdate && len(t.assignments) == 0 {
		return errIncompleteUpdate
	}
	for i, a := range t.assignments {
		switch {
		case a.name == "node.transport_name": // This is the setting's old name.
			t.assignments[i].name = keyTransport
		case strings.HasPrefix(a.name, "iface.") && a.name != keyTransport:
			return refuse(errInvalid, ifaceAdvice, "Cannot modify %s. The interface 'default' cannot be changed.", a.name)
		}
	}
	unlock, err := t.lock()
	if err != nil {
		return err
	}
	defer unlock()
	nodes, err := t.selectedNodes(sel)
	if err != nil {
		return err
	}
	const incomplete = "iscsiadm: Could not execute operation on all records: %s"
	if t.op == opDelete {
		kept, err := t.removeIdle(nodes)
		if err == nil && kept > 0 {
			return fail(errExists, incomplete, reasons[errExists])
		}
		return err
	}
	for _, n := range nodes {
		if err := n.update(t.assignments); err != nil { // This fails for the first record or for none.
			return fail(errInvalid, "%v\n"+incomplete, err, reasons[errInvalid])
		}
		if err := n.save(); err != nil {
			return err
		}
	}
	return nil
}

// printTree prints nodes as -P 1 shows them, with each line indented by indent.
func (t *tool) printTree(nodes []*node, indent string, withIface bool) {
	nodes = slices.Clone(nodes)
	slices.SortStableFunc(nodes, func(a, b *node) int { return strings.Compare(a.target, b.target) })
	for i, n := range nodes {
		if i == 0 || n.target != nodes[i-1].target {
			t.printf(indent+"Target: %s\n", n.target)
		}
		t.printf(indent+"\tPortal: %s:%d,%d\n", bracket(n.host), n.port, n.tag)
		if withIface {
			t.printf("\t\tIface Name: default\n")
		}
	}
}
