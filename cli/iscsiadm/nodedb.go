package iscsiadm

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// noTag stands for an unknown portal group tag.
const noTag = -1

// static is the node.discovery_type of a record that no discovery created.
const static = "static"

// endpoint is a target at a portal.
type endpoint struct {
	target, host string
	port, tag    int
}

// portal returns the portal as messages show it.
func (e endpoint) portal() string { return fmt.Sprintf("%s,%d", e.host, e.port) }

// address returns the portal as net.Dial takes it.
func (e endpoint) address() string { return net.JoinHostPort(e.host, strconv.Itoa(e.port)) }

// same reports whether e and o name the same target and portal, ignoring their tags.
func (e endpoint) same(o endpoint) bool {
	return e.target == o.target && sameHost(e.host, o.host) && e.port == o.port
}

// inUse reports whether one of the sessions is logged in to the endpoint.
func (e endpoint) inUse(sessions []*session) bool {
	return slices.ContainsFunc(sessions,
		func(s *session) bool { return e.same(endpoint{target: s.Target, host: s.Host, port: s.Port}) })
}

// check returns an error if the endpoint cannot be used in the directory names of a record.
func (e endpoint) check() error {
	if iscsi.CheckName(e.target) != nil || strings.ContainsAny(e.target+e.host, "/,") || e.host == "" {
		return refuse(errInvalid, "use a name such as iqn.2001-04.com.example:disk", "invalid target %q at %q", e.target, e.host)
	}
	return nil
}

// sameHost reports whether a and b are the same name, or two spellings of the same address.
func sameHost(a, b string) bool {
	x, errA := netip.ParseAddr(a)
	y, errB := netip.ParseAddr(b)
	return a == b || errA == nil && errB == nil && x == y
}

func bracket(host string) string {
	if strings.Contains(host, ":") {
		return "[" + host + "]"
	}
	return host
}

// source is the discovery that created a node record. Its kind is a value of node.discovery_type.
type source struct {
	kind, host string
	port       int
}

// node is the record of a target at a portal.
type node struct {
	*record
	endpoint
}

func (n *node) source() source {
	return source{n.values["node.discovery_type"], n.values["node.discovery_address"], n.number("node.discovery_port")}
}

// identify sets the settings that identify the record and its source.
func (n *node) identify(from source) {
	n.values["node.name"], n.values["node.tpgt"] = n.target, strconv.Itoa(n.tag)
	n.values["node.conn[0].address"], n.values["node.conn[0].port"] = n.host, strconv.Itoa(n.port)
	n.values["node.discovery_type"], n.values["node.discovery_address"] = from.kind, from.host
	n.values["node.discovery_port"] = strconv.Itoa(from.port)
}

// startsWith reports whether -L or -U with this value selects the node. Either of the two startup
// settings makes a node automatic, and a node is manual only if both are.
func (n *node) startsWith(mode string) bool {
	session, conn := n.values["node.startup"] == mode, n.values["node.conn[0].startup"] == mode
	if mode == "manual" {
		return session && conn
	}
	return mode == "all" || session || conn
}

// selection is a filter for records and sessions. An empty field matches everything.
type selection struct {
	target    string
	hosts     []string
	port, tag int
}

var everyNode = selection{tag: noTag}

func (s selection) matches(target, host string, port int) bool {
	return (s.target == "" || s.target == target) && (s.port == 0 || s.port == port) &&
		(s.hosts == nil || slices.ContainsFunc(s.hosts, func(h string) bool { return sameHost(h, host) }))
}

// selection returns the filter of -T and -p. With resolve, a host name also matches its addresses,
// because a discovery at a name creates records with addresses.
func (t *tool) selection(resolve bool) (selection, error) {
	s := selection{target: t.target, tag: noTag}
	if t.portal == "" {
		return s, nil
	}
	e, err := parsePortal(t.portal, portISCSI)
	if err != nil {
		return s, err
	}
	s.hosts, s.port, s.tag = []string{e.host}, e.port, e.tag
	if resolve {
		addresses, _ := net.DefaultResolver.LookupHost(t.ctx, e.host) // A name without an address still matches itself.
		s.hosts = append(s.hosts, addresses...)
	}
	return s, nil
}

// parsePortal parses HOST[:PORT][,TAG]. An IPv6 address without a port needs no brackets.
func parsePortal(portal string, defaultPort int) (endpoint, error) {
	const next = "write the portal as HOST[:PORT][,TAG]"
	address, tag, _ := strings.Cut(portal, ",")
	if _, err := netip.ParseAddr(address); err == nil {
		address = bracket(address)
	}
	p, err := iscsi.ParsePortal(address)
	if err != nil {
		return endpoint{}, refuse(errInvalid, next, "%v", err)
	}
	e := endpoint{host: p.Host, port: defaultPort, tag: noTag}
	if _, _, err := net.SplitHostPort(address); err == nil {
		e.port = int(p.Port)
	}
	// "iscsiadm -m node" prints an unknown tag as an unsigned number, and scripts pass that back.
	if tag != "" && tag != "4294967295" {
		if e.tag, err = strconv.Atoi(tag); err != nil || e.tag < noTag || e.tag > 65535 {
			return endpoint{},
				refuse(errInvalid, next, "portal %s: the portal group tag must be a number from 0 to 65535", portal)
		}
	}
	return e, nil
}

// nodes returns the selected records, sorted by target. It skips a directory that holds no record.
func (t *tool) nodes(sel selection) ([]*node, error) {
	files, err := filepath.Glob(filepath.Join(t.Dir, "nodes", "*", "*", "default"))
	if err != nil {
		return nil, err
	}
	var out []*node
	for _, f := range files {
		at := strings.Split(filepath.Base(filepath.Dir(f)), ",")
		if len(at) != 3 {
			continue
		}
		port, portErr := strconv.Atoi(at[1])
		tag, tagErr := strconv.Atoi(at[2])
		n := &node{endpoint: endpoint{filepath.Base(filepath.Dir(filepath.Dir(f))), at[0], port, tag}}
		if portErr != nil || tagErr != nil || !sel.matches(n.target, n.host, port) || sel.tag >= 0 && tag >= 0 && sel.tag != tag {
			continue
		}
		if n.record, err = loadRecord(nodeTable, f); err != nil {
			if !errors.Is(err, fs.ErrNotExist) { // Otherwise another command has just deleted it.
				t.warn("%v; the record is skipped\nnext: remove the file and repeat the discovery", err)
			}
			continue
		}
		from := n.source()
		if from.kind == "sendtargets" { // Earlier releases stored this spelling.
			from.kind = sendTargets.nodeType
		}
		n.identify(from)
		out = append(out, n)
	}
	slices.SortStableFunc(out, func(a, b *node) int { return cmp.Compare(a.target, b.target) })
	return out, nil
}

// recordsOf returns those of the nodes that have the target and portal of e. Earlier releases could
// store several, with different tags.
func recordsOf(nodes []*node, e endpoint) []*node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return !n.same(e) })
}

// newNode returns an unsaved record with the settings of iscsid.conf, and with the settings that
// -o update has changed in the older records.
func (t *tool) newNode(e endpoint, from source, older []*node) (*node, error) {
	if err := e.check(); err != nil {
		return nil, err
	}
	r, err := t.newRecord(nodeTable, filepath.Join(t.Dir, "nodes", e.target, fmt.Sprintf("%s,%d", e.portal(), e.tag), "default"))
	if err != nil {
		return nil, err
	}
	for _, old := range older {
		r.inherit(old.record)
	}
	n := &node{r, e}
	n.identify(from)
	return n, nil
}

// replace saves the record and removes the older ones, so that a portal has one record.
func (n *node) replace(older []*node) error {
	err := n.save()
	for _, old := range older {
		if err == nil && old.path != n.path {
			err = old.remove()
		}
	}
	return err
}

func (n *node) remove() error {
	dir := filepath.Dir(n.path)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	_ = os.Remove(filepath.Dir(dir)) // This fails if the target has another portal.
	return nil
}

// removeIdle deletes the records that no session uses. It reports the others and returns their
// number.
func (t *tool) removeIdle(nodes []*node) (kept int, err error) {
	sessions, err := t.sessions()
	if err != nil {
		return 0, err
	}
	for _, n := range nodes {
		if n.inUse(sessions) {
			kept++
			t.warn("the record [iface: default, target: %s, portal: %s] is not deleted, because a session is using it\n"+
				"next: %s", n.target, n.portal(), advice.Shell("iscsiadm -m node -T %s -p %s -u", n.target, n.address()))
		} else if err := n.remove(); err != nil {
			return kept, err
		}
	}
	return kept, nil
}
