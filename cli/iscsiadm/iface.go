package iscsiadm

import "fmt"

const ifaceAdvice = "use -I default, and choose the network device with the host's routes"

// checkIfaces refuses every interface but "default", with open-iscsi's exit code for an interface
// that does not exist.
func (t *tool) checkIfaces() error {
	if t.mode == "iface" && t.op&^opShow != 0 {
		return refuse(errNotSupp, ifaceAdvice, "interfaces cannot be created, changed or deleted")
	}
	for _, name := range t.ifaces {
		if name != "default" {
			code := map[string]int{"node": errNoMemory, "iface": errRecords, "discovery": errNone, "discoverydb": errNone}[t.mode]
			return refuse(code, ifaceAdvice, "Could not read iface info for '%s': 'default' is the only interface", name)
		}
	}
	return nil
}

// iface implements -m iface.
func (t *tool) iface() error {
	switch {
	case t.level > 1:
		return errLevel(t.level)
	case t.level == 1:
		nodes, err := t.nodes(everyNode)
		if len(nodes) > 0 {
			t.printf("Iface: default\n")
			t.printTree(nodes, "\t", false)
		}
		return err
	case t.has("I"):
		fmt.Fprint(t.Out, defaultRecord(ifaceTable, "").text(false))
	default:
		fmt.Fprintln(t.Out, "default tcp,<empty>,<empty>,<empty>,<empty>")
	}
	return nil
}
