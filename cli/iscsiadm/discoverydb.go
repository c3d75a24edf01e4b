package iscsiadm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// method is a discovery protocol.
type method struct {
	name     string // name is the value of discovery.type.
	nodeType string // nodeType is the value of node.discovery_type, and the directory of the records.
	heading  string // heading starts the method's section in the output of -P 1.
	port     int
	table    table
}

var (
	sendTargets = &method{"sendtargets", "send_targets", "SENDTARGETS", portISCSI, sendTargetsTable}
	nameService = &method{"isns", "isns", "iSNS", portISNS, isnsTable}
	methods     = map[string]*method{"st": sendTargets, "sendtargets": sendTargets, "isns": nameService}
)

// discoveryAddress identifies a discovery record.
type discoveryAddress struct {
	method *method
	host   string
	port   int
}

func (a *discoveryAddress) source() source { return source{a.method.nodeType, a.host, a.port} }

func (t *tool) discoveryPath(a *discoveryAddress) string {
	return filepath.Join(t.Dir, a.method.nodeType, fmt.Sprintf("%s,%d", a.host, a.port), "st_config")
}

// storedDiscovery returns the stored record of the address, or nil if there is none.
func (t *tool) storedDiscovery(a *discoveryAddress) (*record, error) {
	r, err := loadRecord(a.method.table, t.discoveryPath(a))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, refuse(errRecords, "remove the file and repeat the discovery", "%v", err)
	}
	return r, nil
}

// discoveryRecord returns the stored record of the address, or a new one. With refresh, a stored
// record takes the current settings of iscsid.conf, except for those that -o update has changed.
func (t *tool) discoveryRecord(a *discoveryAddress, refresh bool) (*record, error) {
	stored, err := t.storedDiscovery(a)
	if err != nil || stored != nil && !refresh {
		return stored, err
	}
	r, err := t.newRecord(a.method.table, t.discoveryPath(a))
	if err != nil {
		return nil, err
	}
	if stored != nil {
		r.inherit(stored)
	}
	prefix := "discovery." + a.method.name
	r.values[prefix+".address"], r.values[prefix+".port"] = a.host, strconv.Itoa(a.port)
	return r, nil
}

// discoveryRecordOp creates, shows, updates or deletes the record of an address.
func (t *tool) discoveryRecordOp(a *discoveryAddress) error {
	if !slices.Contains([]operation{0, opNew, opShow, opUpdate, opDelete}, t.op) {
		return refuse(errInvalid, "add --discover, or give one of -o new, show, update and delete",
			"the given -o operations require a discovery")
	}
	unlock, err := t.lock()
	if err != nil {
		return err
	}
	defer unlock()
	if t.op == opNew {
		r, err := t.discoveryRecord(a, true)
		if err == nil {
			err = r.save()
		}
		if err == nil {
			t.printf("New discovery record for [%s,%d] added.\n", a.host, a.port)
		}
		return err
	}
	r, err := t.storedDiscovery(a)
	switch {
	case err != nil:
		return err
	case r == nil:
		return fail(errRecords, "iscsiadm: Discovery record [%s,%d] not found.", a.host, a.port)
	case t.op == opDelete:
		nodes, err := t.nodes(everyNode)
		if err != nil {
			return err
		}
		if _, err := t.removeIdle(discoveredBy(nodes, a.source())); err != nil {
			return err
		}
		return os.RemoveAll(filepath.Dir(r.path))
	case t.op == opUpdate && len(t.assignments) == 0:
		return errIncompleteUpdate
	case t.op == opUpdate:
		if err := r.update(t.assignments); err != nil {
			return err
		}
		return r.save()
	}
	fmt.Fprint(t.Out, r.text(t.has("S")))
	return nil
}

func discoveredBy(nodes []*node, from source) []*node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n.source() != from })
}

// discoveryAddresses returns the addresses of a method that have a record.
func (t *tool) discoveryAddresses(m *method) (out []*discoveryAddress, err error) {
	files, err := filepath.Glob(filepath.Join(t.Dir, m.nodeType, "*", "st_config"))
	for _, f := range files {
		host, port, _ := strings.Cut(filepath.Base(filepath.Dir(f)), ",")
		if n, err := strconv.Atoi(port); err == nil {
			out = append(out, &discoveryAddress{m, host, n})
		}
	}
	return out, err
}

// listDiscoveries prints the discovery addresses. With -P 1 it also prints the targets of each
// address, and the targets that were added with -o new.
func (t *tool) listDiscoveries() error {
	nodes, err := t.nodes(everyNode)
	if err != nil {
		return err
	}
	total := 0
	section := func(heading string, entries int) {
		total += entries
		if t.level >= 1 {
			t.printf("%s:\n", heading)
			if entries == 0 {
				t.printf("No targets found.\n")
			}
		}
	}
	for _, m := range []*method{sendTargets, nameService} {
		addresses, err := t.discoveryAddresses(m)
		if err != nil {
			return err
		}
		section(m.heading, len(addresses))
		for _, a := range addresses {
			if t.level < 1 {
				t.printf("%s:%d via %s\n", bracket(a.host), a.port, m.name)
				continue
			}
			t.printf("DiscoveryAddress: %s,%d\n", a.host, a.port)
			t.printTree(discoveredBy(nodes, a.source()), "", true)
		}
	}
	if t.level >= 1 {
		added := discoveredBy(nodes, source{kind: static})
		section("STATIC", len(added))
		t.printTree(added, "", true)
		section("FIRMWARE", 0)
	}
	if total == 0 {
		return fail(errNone, "")
	}
	return nil
}
