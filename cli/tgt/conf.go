package tgt

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// conf is a parsed and interpreted configuration.
type conf struct {
	// faults lists the values that would be rejected when they are applied. The values stay in the
	// configuration for runs that ignore errors.
	faults []error

	ignoreErrors bool
	driver       bool // default-driver is set
	controlPort  string
	incoming     [][2]string // discovery accounts: name and secret
	outgoing     *[2]string
	targets      []*confTarget
	isns         [][2]string // iSNS registration, as names and values for --mode sys

	notes []string        // one note for each directive that is ignored or differs here
	noted map[string]bool // directives that already have a note
	users map[string]*entry
	known map[string]string // secrets by user
}

type confTarget struct {
	at         *entry
	iqn        string
	tid        int // 0: the next free
	luns       []*confLUN
	incoming   [][2]string
	outgoing   *[2]string
	addresses  []string
	names      []string
	params     [][2]string // target parameters
	allowInUse bool
	alias      string
	closed     bool // deny all logins; otherwise a target without rules is open to all
}

type confLUN struct {
	at     *entry
	path   string
	number int // -1: the next free
	block  string
	bstype string
	flags  string
	device string
	params [][2]string // in order
	more   []string    // values of "params", passed on unchanged
	cache  *bool
	share  bool // may share its backing store with another LUN
}

// note records how a directive that is not supported as written is handled. Each directive gets at
// most one note.
func (c *conf) note(e *entry, format string, a ...any) {
	if c.noted == nil {
		c.noted = map[string]bool{}
	}
	if !c.noted[e.key] {
		c.noted[e.key] = true
		c.notes = append(c.notes, e.errorf("%s: %s", e.key, fmt.Sprintf(format, a...)).Error())
	}
}

func (c *conf) fault(e *entry, format string, a ...any) {
	c.faults = append(c.faults, e.errorf(format, a...))
}

const (
	noteIdentity   = "ignored, because a LUN takes its SCSI identity from its volume, so that it is the same on every node"
	noteFromStore  = "ignored, because the backing store determines this value"
	noteISNSServer = "ignored; initiators discover the targets with SendTargets at a portal address; " +
		"to register the targets with an iSNS server, run clusteradm isns register SERVER"
	noISNSAccessControl = "iSNS access control is not supported for %s, because an iSNS server does not authenticate initiators: "
)

// lunNotes maps the LUN directives that are ignored to the reason.
var lunNotes = map[string]string{
	"scsi_id": noteIdentity, "scsi_sn": noteIdentity, "vendor_id": noteIdentity, "product_id": noteIdentity,
	"product_rev": noteIdentity, "sense_format": noteFromStore, "path": noteFromStore, "lbppbe": noteFromStore,
	"la_lba": noteFromStore, "optimal_xfer_gran": noteFromStore, "optimal_xfer_len": noteFromStore,
	"thin_provisioning": noteFromStore, "rotation_rate": noteFromStore,
	"bsopts": "ignored, because files and block devices have no backing store options",
}

// The known directives: those of a LUN, a target's negotiation parameters, and all others.
var (
	lunDirectives = []string{"lun", "write-cache", "params", "mode_page", "removable", "readonly", "online",
		"device-type", "bs-type", "bsopts", "bsoflags", "block-size", "allow-in-use", "scsi_id", "scsi_sn",
		"vendor_id", "product_id", "product_rev", "sense_format", "path", "lbppbe", "la_lba", "optimal_xfer_gran",
		"optimal_xfer_len", "thin_provisioning", "rotation_rate"}
	targetParams = []string{"MaxRecvDataSegmentLength", "MaxXmitDataSegmentLength", "HeaderDigest", "DataDigest", "InitialR2T",
		"MaxOutstandingR2T", "ImmediateData", "FirstBurstLength", "MaxBurstLength", "DataPDUInOrder", "DataSequenceInOrder",
		"ErrorRecoveryLevel", "IFMarker", "OFMarker", "DefaultTime2Wait", "DefaultTime2Retain", "OFMarkInt",
		"IFMarkInt", "MaxConnections", "nop_interval", "nop_count", "MaxQueueCmd", "state"}
	targetDirectives = []string{"backing-store", "direct-store", "driver", "incominguser", "outgoinguser",
		"initiator-address", "initiator-name", "controller_tid", "allow-in-use"}
	globalDirectives = []string{"target", "default-driver", "include", "ignore-errors", "control-port", "iSNSServerIP",
		"iSNSServerPort", "iSNSAccessControl", "iSNS", "incomingdiscoveryuser", "outgoingdiscoveryuser"}
	allDirectives = slices.Concat(globalDirectives, targetDirectives, targetParams, lunDirectives)
)

func known(directive string) bool { return slices.Contains(allDirectives, directive) }

// unknown returns the error for an unknown directive and suggests the one that was probably meant.
func (e *entry) unknown(where string, possible ...[]string) error {
	for _, p := range slices.Concat(possible...) {
		if p != e.key && plain(p) == plain(e.key) {
			return e.errorf("unknown directive %q%s; did you mean %s?", e.key, where, p)
		}
	}
	return e.errorf("unknown directive %q%s", e.key, where)
}

// plain returns s in lower case, without dashes and underscores.
func plain(s string) string {
	return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(s))
}

func missing(e *entry, iqn string) error {
	return e.errorf("Option %s has a missing value! Check your config file for errors (target: %s)", e.key, iqn)
}

// account parses a name and a secret. Further words are ignored, as in the original tool.
func (c *conf) account(e *entry) ([2]string, error) {
	f := strings.Fields(e.value)
	if len(f) < 2 {
		// Never include the value in the error, because it may contain a secret.
		return [2]string{}, e.errorf("%s: expected a user name and a secret", e.key)
	}
	for i := range f {
		if n := len(f[i]); n >= 2 && f[i][0] == '"' && f[i][n-1] == '"' {
			f[i] = f[i][1 : n-1]
		}
	}
	u := [2]string{f[0], f[1]}
	if len(u[0]) > 255 || len(u[1]) < 1 || len(u[1]) > 255 {
		return u, e.errorf("%s: the name and the secret must be 1 to 255 bytes long", e.key)
	}
	if len(f) > 2 {
		c.note(e, "the text after the secret is ignored")
	}

	// An account has one secret, wherever it is bound. The first secret in the file wins.
	if c.known == nil {
		c.known, c.users = map[string]string{}, map[string]*entry{}
	}
	if first, ok := c.known[u[0]]; ok && first != u[1] {
		at := c.users[u[0]]
		c.notes = append(c.notes,
			e.errorf("%s %s: using the secret from line %d, because an account can have only one secret", e.key, u[0],
				at.line).Error())
		u[1] = first
	} else if !ok {
		c.known[u[0]], c.users[u[0]] = u[1], e
	}
	return u, nil
}

func yesValue(e *entry) (bool, error) {
	switch strings.ToLower(e.value) {
	case "yes", "on", "true", "1":
		return true, nil
	case "no", "off", "false", "0":
		return false, nil
	}
	return false, e.errorf("%s %s: must be yes or no", e.key, e.value)
}

// seenValues detects a directive that is repeated with a different value, and rejects it with the
// original tool's message.
type seenValues map[string]string

func (o seenValues) see(e *entry) error {
	if v, ok := o[e.key]; ok && v != e.value {
		return e.errorf("Multiple '%s' definitions not allowed!", e.key)
	}
	o[e.key] = e.value
	return nil
}

// addUser appends an account unless the list already has one with that name.
func addUser(to *[][2]string, u [2]string) {
	if !slices.ContainsFunc(*to, func(x [2]string) bool { return x[0] == u[0] }) {
		*to = append(*to, u)
	}
}

func addWords(to *[]string, s string) {
	for _, w := range strings.Fields(s) {
		if !slices.Contains(*to, w) {
			*to = append(*to, w)
		}
	}
}

func interpretConf(entries []*entry) (*conf, error) {
	c := &conf{}
	seen := seenValues{}
	// The entries that enable iSNSAccessControl and set the outgoing discovery account.
	var isns, out *entry
	for _, e := range merge(entries, "target") {
		if e.block != (e.key == "target") {
			return nil, e.unknown("; target directives must be between <target IQN> and </target>", globalDirectives)
		}
		var err error
		if e.value == "" && e.key != "target" && known(e.key) {
			continue // the original tool uses the default
		}
		switch e.key {
		case "target":
			t, terr := c.target(e)
			if terr != nil {
				return nil, terr
			}
			c.targets = append(c.targets, t)
		case "default-driver":
			c.driver = true
			if err = seen.see(e); err == nil {
				err = c.transport(e)
			}
		case "ignore-errors":
			c.ignoreErrors, err = yesValue(e)
		case "control-port":
			if err = seen.see(e); err == nil {
				if _, nerr := strconv.ParseUint(e.value, 10, 15); nerr != nil {
					err = e.errorf("control-port %s: must be a number", e.value)
				}
			}
			c.controlPort = e.value
		case "incomingdiscoveryuser":
			var u [2]string
			u, err = c.account(e)
			addUser(&c.incoming, u)
		case "outgoingdiscoveryuser":
			if err = seen.see(e); err == nil {
				var u [2]string
				u, err = c.account(e)
				c.outgoing, out = &u, e
			}
		case "iSNSServerIP", "iSNSServerPort":
			if err = seen.see(e); err == nil {
				c.isns = append(c.isns, [2]string{e.key, e.value})
			}
		case "iSNSAccessControl", "iSNS":
			on := false
			if err = seen.see(e); err == nil {
				on, err = yesValue(e)
			}
			if on && e.key == "iSNS" {
				c.isns = append(c.isns, [2]string{e.key, "On"})
			} else if on {
				isns = e
			}
		default:
			err = e.unknown("", globalDirectives)
		}
		if err != nil {
			return nil, err
		}
	}
	c.checkCHAPDirections(out, c.incoming, c.outgoing)
	if isns != nil {
		for _, t := range c.targets {
			if len(t.addresses)+len(t.names)+len(t.incoming) == 0 {
				return nil, isns.errorf("iSNSAccessControl On: "+noISNSAccessControl+"give the target "+
					"initiator-address, initiator-name or incominguser, or turn this setting off", t.iqn)
			}
		}
	}
	// tgt-admin processes targets in name order, which determines their tids.
	slices.SortStableFunc(c.targets, func(a, b *confTarget) int { return strings.Compare(a.iqn, b.iqn) })
	c.numbers()
	return c, nil
}

// numbers records a fault for each tid that two targets share.
func (c *conf) numbers() {
	taken := map[int]*confTarget{}
	for _, t := range c.targets {
		if o := taken[t.tid]; o != nil && t.tid != 0 {
			c.fault(t.at, "targets %s and %s have the same controller_tid %d", o.iqn, t.iqn, t.tid)
		}
		taken[t.tid] = t
	}
}

// merge combines blocks with the same name into the first of them.
func merge(entries []*entry, keys ...string) []*entry {
	var out []*entry
	first := map[string]*entry{}
	for _, e := range entries {
		if !slices.Contains(keys, e.key) || e.value == "" {
			out = append(out, e)
			continue
		}
		name := e.key + " " + e.value
		if e.key == "target" {
			name = strings.ToLower(name)
		}
		if f := first[name]; f != nil {
			f.sub = append(f.sub, e.sub...)
			f.block = f.block || e.block
			continue
		}
		one := *e
		first[name] = &one
		out = append(out, &one)
	}
	return out
}

func (c *conf) transport(e *entry) error {
	switch e.value {
	case "iscsi":
		return nil
	case "iser":
		c.note(e, "RDMA is not supported: the targets are served over TCP, and initiators log in with transport tcp")
		return nil
	}
	return e.errorf("%s %s: only iscsi is supported", e.key, e.value)
}

// checkTarget returns an error if name is not a valid target name.
func checkTarget(e *entry, name string) error {
	if err := iscsi.CheckName(strings.ToLower(name)); err != nil ||
		strings.ContainsFunc(name, func(r rune) bool { return r > '~' }) {
		return e.errorf("invalid target name %q: expected iqn.YYYY-MM.reversed.domain[:string]", name)
	}
	return nil
}

func (c *conf) target(at *entry) (*confTarget, error) {
	t := &confTarget{at: at, iqn: at.value}
	if err := checkTarget(at, t.iqn); err != nil {
		return nil, err
	}
	seen := seenValues{}
	var defaults []*entry // LUN directives at target level apply to all its LUNs
	for _, e := range merge(at.sub, "backing-store", "direct-store") {
		var err error
		if e.value == "" {
			if e.block || known(e.key) {
				return nil, missing(e, t.iqn)
			}
			return nil, e.unknown(" in target "+t.iqn, targetDirectives, targetParams, lunDirectives)
		}
		if e.block && e.key != "backing-store" && e.key != "direct-store" {
			return nil, e.errorf("unknown block <%s>", e.key)
		}
		switch e.key {
		case "backing-store", "direct-store":
			l := &confLUN{at: e, path: e.value, number: -1}
			lseen := seenValues{}
			for _, x := range e.sub {
				if err := c.lun(l, x, lseen, t.iqn); err != nil {
					return nil, err
				}
			}
			t.luns = append(t.luns, l)
		case "driver":
			if err = seen.see(e); err == nil {
				err = c.transport(e)
			}
		case "incominguser":
			var u [2]string
			u, err = c.account(e)
			addUser(&t.incoming, u)
		case "outgoinguser":
			var u [2]string
			if u, err = c.account(e); err == nil && t.outgoing != nil && t.outgoing[0] != u[0] {
				c.note(e, "set more than once for the target; using the first value")
			} else if t.outgoing == nil {
				t.outgoing = &u
			}
		case "initiator-address":
			for _, a := range strings.Fields(e.value) {
				if _, err := addressRule(a); err != nil {
					c.fault(e, "%v", err)
				}
			}
			addWords(&t.addresses, e.value)
		case "initiator-name":
			for _, n := range strings.Fields(e.value) {
				if err := iscsi.CheckInitiator(n); err != nil {
					c.fault(e, "%v", err)
				}
				if isWildcardName(n) {
					c.note(e, "%s; to allow every host, replace the line with initiator-address ALL", wildcardNameNote(n))
				}
			}
			addWords(&t.names, e.value)
		case "controller_tid":
			if err = seen.see(e); err == nil {
				n, nerr := strconv.ParseUint(e.value, 10, 31)
				if nerr != nil || n == 0 {
					err = e.errorf("controller_tid %s: must be a positive number", e.value)
				}
				t.tid = int(n)
			}
		case "allow-in-use":
			if err = seen.see(e); err == nil {
				t.allowInUse, err = yesValue(e)
			}
		default:
			switch {
			case slices.Contains(targetParams, e.key):
				c.param(t, e, e.key, e.value)
			case slices.Contains(lunDirectives, e.key):
				defaults = append(defaults, e)
			default:
				err = e.unknown(" in target "+t.iqn, targetDirectives, targetParams, lunDirectives)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	c.checkCHAPDirections(at, t.incoming, t.outgoing)
	return t, c.defaults(t, defaults)
}

// checkCHAPDirections records a fault if one account is used in both directions, because that would
// allow a CHAP reflection attack (RFC 7143 9.2.1).
func (c *conf) checkCHAPDirections(at *entry, in [][2]string, out *[2]string) {
	if out != nil && slices.ContainsFunc(in, func(u [2]string) bool { return u[0] == out[0] }) {
		c.fault(at, "account %s is both incoming and outgoing: the target needs a separate account to authenticate itself", out[0])
	}
}

// param adds a target parameter. If the parameter is repeated, the first value wins.
func (c *conf) param(t *confTarget, e *entry, name, value string) {
	if name == "state" {
		if value != "offline" && value != "ready" {
			c.fault(e, "state %s: must be offline or ready", value)
		}
	} else if err := api.CheckTargetParam(name, value); err != nil {
		c.fault(e, "%v", err)
	}
	if i := slices.IndexFunc(t.params, func(kv [2]string) bool { return kv[0] == name }); i >= 0 {
		if t.params[i][1] != value {
			c.note(e, "set more than once for the target; using the first value")
		}
		return
	}
	t.params = append(t.params, [2]string{name, value})
}

// defaults applies the target-level LUN directives to each LUN and assigns the LUN numbers.
func (c *conf) defaults(t *confTarget, defaults []*entry) error {
	// tgt-admin numbers the LUNs in path order, backing-store before direct-store. Use the same
	// order, so that initiators find the same disk at each LUN.
	slices.SortStableFunc(t.luns, func(a, b *confLUN) int {
		return cmp.Or(strings.Compare(a.at.key, b.at.key), strings.Compare(a.path, b.path))
	})
	if len(t.luns) == 0 {
		// placeholder, so that the values are still validated
		t.luns = append(t.luns, &confLUN{at: &entry{}, number: -1})
		defer func() { t.luns = nil }()
	}
	numbers := map[int]bool{}
	for _, l := range t.luns {
		lseen := seenValues{}
		for _, e := range defaults {
			if e.key == "lun" && len(t.luns) > 1 {
				c.note(e, "ignored, because the target has %d backing stores: move it into the block of one backing store", len(t.luns))
				continue
			}
			if e.key == "block-size" {
				// The original tool ignores block-size at target level. Honoring it would make
				// existing disks unreadable, because partition tables count in blocks.
				c.note(e, "ignored outside a <backing-store …> block, as in the original tgt-admin")
				continue
			}
			// As in the original tool, a target-level lun overrides the LUN's own, and mode_page
			// and params accumulate.
			if l.has(e.key) && !slices.Contains([]string{"lun", "mode_page", "params"}, e.key) {
				continue
			}
			if err := c.lun(l, e, lseen, t.iqn); err != nil {
				return err
			}
		}
		l.share = l.share || t.allowInUse
		if l.number >= 0 {
			if numbers[l.number] {
				return l.at.errorf("LUN %d is given twice", l.number)
			}
			numbers[l.number] = true
		}
	}
	next := 1
	for _, l := range t.luns {
		if l.number >= 0 {
			continue
		}
		for numbers[next] {
			next++
		}
		l.number, numbers[next] = next, true
	}
	return nil
}

// has reports whether the LUN's own block contains the directive k.
func (l *confLUN) has(k string) bool {
	return slices.ContainsFunc(l.at.sub, func(e *entry) bool { return e.key == k })
}

// lun applies a LUN directive to l.
func (c *conf) lun(l *confLUN, e *entry, seen seenValues, iqn string) error {
	if !slices.Contains(lunDirectives, e.key) {
		return e.unknown("", lunDirectives)
	}
	if e.block || e.value == "" {
		return missing(e, iqn)
	}
	if e.key != "mode_page" && e.key != "params" {
		if err := seen.see(e); err != nil {
			return err
		}
	}
	if why, ok := lunNotes[e.key]; ok {
		c.note(e, "%s", why)
		return nil
	}
	switch e.key {
	case "write-cache":
		on, err := yesValue(e)
		if l.cache == nil || *l.cache {
			l.cache = &on
		}
		return err
	case "allow-in-use":
		on, err := yesValue(e)
		l.share = l.share || on
		return err
	case "lun":
		n, err := strconv.ParseUint(e.value, 10, 15)
		if err != nil || n > 16383 || n == 0 {
			return e.errorf("lun %s: must be a number from 1 to 16383", e.value)
		}
		l.number = int(n)
	case "block-size":
		if e.value != "512" && e.value != "4096" {
			return e.errorf("block-size %s: must be 512 or 4096", e.value)
		}
		l.block = e.value
	case "bs-type":
		if err := checkStoreType(e.value); err != nil {
			c.fault(e, "%v", reason(err))
		}
		l.bstype = e.value
	case "bsoflags":
		c.flags(l, e)
	case "device-type":
		if err := checkDeviceType(e.value); err != nil {
			c.fault(e, "%v", reason(err))
		}
		l.device = e.value
	case "params":
		c.more(l, e, iqn)
	case "mode_page":
		_, err := cachePage(e.value)
		if errors.Is(err, errOtherPage) {
			c.note(e, "ignored: %v", errOtherPage)
			return nil
		}
		if err != nil {
			c.fault(e, "%v", reason(err))
		}
		l.params = append(l.params, [2]string{e.key, e.value})
	default: // removable, readonly, online
		on, err := boolean(e.key, e.value)
		if err != nil {
			c.fault(e, "%v", reason(err))
		} else if e.key == "online" && !on {
			c.fault(e, "online %s: a single LUN cannot be offline; "+
				"remove the LUN from the file, or set state offline for the whole target", e.value)
		}
		l.params = append(l.params, [2]string{e.key, e.value})
	}
	return nil
}

// flags parses bsoflags, the flags for opening a backing store. The flag sync requires writes to be
// durable when they are acknowledged, so it is implemented by disabling the LUN's write cache.
func (c *conf) flags(l *confLUN, e *entry) {
	for f := range strings.FieldsFuncSeq(e.value, func(r rune) bool { return r == ':' || r == ',' || r == ' ' }) {
		switch f {
		case "direct":
			l.flags = f
		case "sync":
			off := false
			l.cache = &off
			c.note(e, "sync is treated as write-cache off: each write is durable before it is acknowledged")
		default:
			l.flags = f
			c.fault(e, "bsoflags %s: must be direct or sync", e.value)
		}
	}
}

var pageParams = []string{"removable", "readonly", "online", "mode_page"}

// more parses "params NAME=VALUE,…". Each name has the same meaning as the directive of that name.
func (c *conf) more(l *confLUN, e *entry, iqn string) {
	kv, err := params(e.value)
	if err != nil {
		c.fault(e, "params %s: expected NAME=VALUE", e.value)
		l.more = append(l.more, e.value)
		return
	}
	var keep []string
	for _, p := range kv {
		if !slices.Contains(pageParams, p[0]) && lunNotes[p[0]] == "" {
			c.fault(e, "params %s: %s is not a disk parameter", e.value, p[0])
			keep = append(keep, p[0]+"="+p[1])
			continue
		}
		one := confLUN{at: l.at}
		x := &entry{key: p[0], value: p[1], file: e.file, line: e.line}
		if err := c.lun(&one, x, seenValues{}, iqn); err != nil {
			c.faults = append(c.faults, err)
		}
		if len(one.params) > 0 {
			keep = append(keep, p[0]+"="+p[1])
		}
	}
	if len(keep) == len(kv) {
		l.more = append(l.more, e.value)
	} else if len(keep) > 0 {
		l.more = append(l.more, strings.Join(keep, ","))
	}
}
