package tgt

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

func isName(s string) bool {
	l := strings.ToLower(s)
	return strings.HasPrefix(l, "iqn.") || strings.HasPrefix(l, "eui.") || strings.HasPrefix(l, "naa.")
}

func (s *session) targetNew(r *request) error {
	if !isName(r.s('T')) {
		return invalid("invalid target name %q: expected iqn.YYYY-MM.reversed.domain[:string], "+
			"eui.… or naa.… (RFC 7143 4.2.7)", r.s('T'))
	}
	_, err := api.Call(s.ctx, s.cl, api.RouteCreateTarget, api.TargetCreate{Name: r.s('T'), TID: r.tid, Alias: s.alias})
	return refusal(err, texts{api.CodeExists: "this target already exists"})
}

func (s *session) targetDelete(r *request) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	if err := s.refreshSessionCounts(); err != nil {
		return err
	}
	if t.Sessions > 0 && !r.has('F') {
		return fail("this target is still active")
	}
	if _, err := api.Call(s.ctx, s.cl, api.RouteDeleteTarget, api.TargetDelete{IQN: t.IQN, Force: true}); err != nil {
		return refusal(err, texts{api.CodeNotFound: "can't find the target"})
	}
	if s.keep {
		return nil
	}
	for _, l := range t.LUNs {
		if err := s.deleteVolumeOf(&l); err != nil {
			return err
		}
	}
	return nil
}

// deleteVolumeOf deletes the volume of a deleted LUN if the volume was created for that LUN. The
// data is stored in the user's own file or device, which is left in place.
func (s *session) deleteVolumeOf(l *api.LUN) error {
	v := s.volume(l.Volume)
	if v == nil || v.Store == "" || len(v.LUNs) > 1 {
		return nil
	}
	_, err := api.Call(s.ctx, s.cl, api.RouteDeleteVolume, api.VolumeDelete{Name: v.Name, Now: true})
	return refusal(err, nil)
}

// everywhere represents ALL as rules that match any address, so that initiator name rules still
// apply alongside it.
var everywhere = []string{"0.0.0.0/0", "::/0"}

// addressRule parses an address, ADDRESS/LENGTH or ALL into prefixes.
func addressRule(a string) ([]string, error) {
	if a == "ALL" {
		return everywhere, nil
	}
	plain := a
	// tgtd accepts an IPv6 address in brackets
	if in, rest, ok := strings.Cut(a, "]"); ok && strings.HasPrefix(in, "[") {
		plain = in[1:] + rest
	}
	p, err := netip.ParsePrefix(plain)
	if err != nil {
		ip, ierr := netip.ParseAddr(plain)
		if ierr != nil || ip.Zone() != "" {
			return nil, fmt.Errorf("initiator address %q: must be an address, address/length or ALL", a)
		}
		p = netip.PrefixFrom(ip, ip.BitLen())
	}
	return []string{p.Masked().String()}, nil
}

// isWildcardName reports whether an initiator name in a rule was probably meant to match several hosts.
// As in tgtd, names are compared literally.
func isWildcardName(name string) bool {
	return strings.EqualFold(name, "ALL") || strings.Contains(name, "*")
}

func wildcardNameNote(name string) string {
	return fmt.Sprintf("%q is not a wildcard, and allows only an initiator with exactly that name", name)
}

func (s *session) targetBind(r *request) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	if r.has('B') || r.has('H') {
		return invalid("--bus and --host are for SAS and FC targets; only iSCSI is supported")
	}
	q := api.ACLChange{Target: t.IQN}
	if err := s.addRule(&q, t, r); err != nil {
		return err
	}
	for _, args := range s.rules {
		if r, err = parse(args); err != nil {
			return err
		}
		if err := s.addRule(&q, t, r); err != nil {
			return err
		}
	}
	plain := q
	plain.Force, plain.Widen = false, false
	changed, err := postOverriding(s, api.RouteChangeACL, q, plain)
	if !s.creating {
		s.warnAbout(changed.Warning)
	}
	return refusal(err, texts{api.CodeNotFound: "this access control rule does not exist"})
}

// addRule adds the bind or the unbind of r to a change of the ACL of t.
func (s *session) addRule(q *api.ACLChange, t *api.Target, r *request) error {
	var l api.ACL
	if n := r.s('Q'); n != "" {
		if err := iscsi.CheckInitiator(n); err != nil {
			return invalid("%v", err)
		}
		if r.op == "bind" && isWildcardName(n) {
			s.warn("%s; to allow every host, unbind the name and bind --initiator-address ALL", wildcardNameNote(n))
		}
		l.Initiators = []string{strings.ToLower(n)}
	}
	open := false
	if a := r.s('I'); a == "ALL" {
		l.Addresses = everywhere
		open = t.ACL.Open
	} else if a != "" {
		rule, err := addressRule(a)
		if err != nil {
			return invalid("%w", err)
		}
		l.Addresses = rule
	}
	contains := func(have, want []string) bool {
		return !slices.ContainsFunc(want, func(w string) bool { return !slices.Contains(have, w) })
	}
	there := contains(t.ACL.Initiators, l.Initiators) && contains(t.ACL.Addresses, l.Addresses) || open
	switch {
	case r.op == "bind" && there:
		s.warnIfClosed(t)
		return fail("this access control rule already exists")
	case r.op == "bind":
		q.Add.Initiators, q.Add.Addresses = append(q.Add.Initiators, l.Initiators...), append(q.Add.Addresses, l.Addresses...)
		q.Force = true
	case !there:
		return fail("this access control rule does not exist")
	case open:
		q.Open = new(false)
	default:
		q.Remove.Initiators = append(q.Remove.Initiators, l.Initiators...)
		q.Remove.Addresses = append(q.Remove.Addresses, l.Addresses...)
		q.Widen = true
	}
	return nil
}

// postOverriding sends a request that overrides the checks of who may log in, because tgtd has none of
// them. A leader of release 0.4.0 has none either and rejects their fields, so it gets the request plain.
func postOverriding[Q, R any](s *session, route api.Endpoint[Q, R], overriding, plain Q) (R, error) {
	r, err := api.Call(s.ctx, s.cl, route, overriding)
	if err != nil && api.AsError(err).Code == api.CodeUsage {
		return api.Call(s.ctx, s.cl, route, plain)
	}
	return r, err
}

// warnAbout prints the warning of a response, if it has one.
func (s *session) warnAbout(warning string) {
	if warning != "" {
		s.warn("%s", warning)
	}
}

func (s *session) targetUpdate(r *request) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	name, value := r.s('n'), r.s('v')
	var q api.TargetSet
	switch name {
	case "state":
		if value != "offline" && value != "ready" {
			return invalid("state %q: must be offline or ready", value)
		}
		off := value == "offline"
		q.Offline = &off
	case "RedirectCallback":
		return invalid("%s is not supported; use RedirectAddress, RedirectPort and RedirectReason", name)
	case api.RedirectAddress, api.RedirectPort, api.RedirectReason: // an empty value unsets it
		if err := api.CheckTargetParam(name, value); err != nil {
			return invalid("%w", err)
		}
		q.Params = map[string]string{name: value}
	default:
		if value == "" {
			return invalid("--value is missing")
		}
		if err := api.CheckTargetParam(name, value); err != nil {
			return invalid("%w", err)
		}
		if note := api.TargetParamNote(name, value); note != "" {
			s.warn("%s", note)
		}
		if s.reset {
			value = ""
		}
		q.Params = map[string]string{name: value}
	}
	_, err = api.Call(s.ctx, s.cl, api.RouteSetTarget, api.OfTarget[api.TargetSet]{IQN: t.IQN, Body: q})
	return refusal(err, texts{api.CodeNotFound: "can't find the target"})
}

// lunNew creates a LUN from a file, a device or a volume.
func (s *session) lunNew(r *request) error {
	if r.lun == 0 && !s.zero {
		if _, err := s.target(r.tid); err != nil {
			return err
		}
		return fail("this logical unit number already exists") // LUN 0 is tgtd's controller
	}
	return s.mapLUN(r)
}

func (s *session) mapLUN(r *request) error {
	t, err := s.target(r.tid)
	switch {
	case err != nil:
		return err
	case findLUN(t, r.lun) != nil:
		return fail("this logical unit number already exists")
	}
	if err := checkDeviceType(r.s('Y')); err != nil {
		return err
	}
	if err := checkStoreType(r.s('E')); err != nil {
		return err
	}
	if f := r.s('f'); f != "" && f != "direct" {
		return invalid("backing store flags %q: only direct is accepted; "+
			"the node's storage.cache setting (default direct) controls how backing stores are written", f)
	}
	if r.has('S') && r.s('S') != "" {
		return invalid("backing store options %q: no options are supported", r.s('S'))
	}
	if r.block != 0 && r.block != 512 && r.block != 4096 {
		return invalid("block size %d: must be 512 or 4096", r.block)
	}
	b := r.s('b')
	q := api.LUNCreate{Target: t.IQN, LUN: r.lun, BlockSize: r.block, Replicas: 1, RequestID: uuid.NewString()}
	if name, ok := strings.CutPrefix(b, "volume:"); ok {
		q.Volume = name
		if s.volume(name) == nil {
			return invalid("volume %q not found", name)
		}
	} else {
		if q.Store, err = storeOf(b); err != nil {
			return err
		}
		q.Volume = s.freeName(b)
		// Reuse a volume that is left over from an earlier LUN or that may be shared, because hosts
		// identify the disk by its volume.
		if v := s.volumeOn(q.Store); v != nil && (len(v.LUNs) == 0 || s.share) && (r.block == v.BlockSize || r.block == 0) {
			q.Volume, q.Store, q.BlockSize = v.Name, "", 0
		}
	}
	_, err = api.Call(s.ctx, s.cl, api.RouteCreateLUN, q)
	if err != nil && q.Store != "" {
		s.undo(t.IQN, &q)
	}
	return refusal(err, texts{api.CodeExists: "this logical unit number already exists"})
}

func checkDeviceType(y string) error {
	switch y {
	case "", "disk":
		return nil
	case "cd", "dvd", "osd", "controller", "changer", "tape", "pt", "passthrough", "ssc", "smc", "mmc", "sbc":
		return invalid("device type %s: only disks are supported", y)
	}
	return fail("unknown target type: " + y)
}

func checkStoreType(e string) error {
	switch e {
	case "", "rdwr", "aio":
		return nil
	}
	return invalid("backing store type %s: only rdwr (files and devices) is supported", e)
}

// storeOf returns the backing store URL for a path.
func storeOf(b string) (string, error) {
	if b == "" || b == "None" {
		return "", invalid("--backing-store is missing: specify a file, a block device or volume:NAME")
	}
	abs, err := filepath.Abs(b)
	if err != nil {
		return "", invalid("backing store %s: %w", b, err)
	}
	st, err := os.Stat(abs)
	if err != nil {
		return "", invalid("backing store: %w", err)
	}
	switch m := st.Mode(); {
	case m.IsRegular():
		return storeurl.ForPath(storeurl.File, abs), nil
	case m&os.ModeDevice != 0 && m&os.ModeCharDevice == 0:
		return storeurl.ForPath(storeurl.Block, abs), nil
	}
	return "", invalid("backing store %s: must be a regular file or a block device", b)
}

// volumeOn returns the volume that uses the given backing store on this node, or nil if there is
// none.
func (s *session) volumeOn(store string) *api.Volume {
	for i := range s.st.Volumes {
		v := &s.st.Volumes[i]
		if v.State == "removing" || !slices.Contains(v.Replicas, s.st.Node) {
			continue
		}
		if have, _, _ := strings.Cut(v.Store, "?"); have == store || s.diskOf(v.Store) == s.diskOf(store) {
			return v
		}
	}
	return nil
}

// diskOf returns an identifier that is equal for all names of one file or device, such as the links
// under /dev/disk.
func (s *session) diskOf(store string) string {
	if id, ok := s.disks[store]; ok {
		return id
	}
	id, _, _ := strings.Cut(store, "?")
	if u, err := storeurl.Parse(store); err == nil {
		var st unix.Stat_t
		b := u.Base()
		switch on := b.Scheme == storeurl.File || b.Scheme == storeurl.Block; {
		case !on || unix.Stat(b.Path, &st) != nil:
		case st.Mode&unix.S_IFMT == unix.S_IFBLK:
			id = fmt.Sprintf("device %x", st.Rdev)
		default:
			id = fmt.Sprintf("file %x:%d", st.Dev, st.Ino)
		}
	}
	if s.disks == nil {
		s.disks = map[string]string{}
	}
	s.disks[store] = id
	return id
}

// freeName returns an unused volume name for a path. It uses the last path element and appends a
// number if that name is taken.
func (s *session) freeName(b string) string {
	name := strings.Map(func(c rune) rune {
		if c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.ContainsRune("-_.", c) {
			return c
		}
		return '_'
	}, filepath.Base(b))
	name = strings.TrimLeft(name, "-_.")
	if name == "" {
		name = "lun"
	}
	if len(name) > 100 {
		name = name[:100]
	}
	try := name
	taken := func(v api.Volume) bool { return strings.EqualFold(v.Name, try) }
	for i := 2; len(try) == 36 && uuid.Validate(try) == nil || slices.ContainsFunc(s.st.Volumes, taken); i++ {
		try = name + "-" + strconv.Itoa(i)
	}
	return try
}

// undo deletes the LUN and volume records of a LUN that cannot be served. It first verifies that
// they match q, so that it deletes only what this request created.
func (s *session) undo(iqn string, q *api.LUNCreate) {
	v, err := api.Call(s.ctx, s.cl, api.RouteGetVolume, api.ByName{Name: q.Volume})
	if err != nil || v.Store != q.Store || !slices.Equal(v.LUNs, []string{fmt.Sprintf("%s/%d", iqn, q.LUN)}) {
		return
	}
	if _, err := api.Call(s.ctx, s.cl, api.RouteDeleteLUN, api.OfLUN[api.None]{IQN: iqn, Number: strconv.Itoa(q.LUN)}); err == nil {
		_, err = api.Call(s.ctx, s.cl, api.RouteDeleteVolume, api.VolumeDelete{Name: q.Volume, Now: true})
		if err != nil {
			s.warn("could not delete volume %s: %v", q.Volume, err)
		}
	}
}

func (s *session) lunDelete(r *request) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	l := findLUN(t, r.lun)
	if l == nil {
		if r.lun == 0 {
			return invalid("LUN 0 is the controller and cannot be deleted")
		}
		return fail("can't find the logical unit")
	}
	if _, err := api.Call(s.ctx, s.cl, api.RouteDeleteLUN, api.OfLUN[api.None]{IQN: t.IQN, Number: strconv.Itoa(r.lun)}); err != nil {
		return refusal(err, texts{api.CodeNotFound: "can't find the logical unit"})
	}
	return s.deleteVolumeOf(l)
}

// boolean parses the values that tgtadm accepts for yes and no.
func boolean(k, v string) (bool, error) {
	switch strings.ToLower(v) {
	case "1", "yes", "on":
		return true, nil
	case "0", "no", "off":
		return false, nil
	}
	return false, invalid("%s=%s: must be 1 or 0", k, v)
}

// params splits "k=v,k=v" into pairs.
func params(s string) ([][2]string, error) {
	var out [][2]string
	for p := range strings.SplitSeq(s, ",") {
		if p = strings.TrimSpace(p); p == "" {
			continue
		}
		k, v, ok := strings.Cut(p, "=")
		if !ok {
			return nil, invalid("parameter %q: expected NAME=VALUE", p)
		}
		out = append(out, [2]string{strings.TrimSpace(k), strings.Trim(strings.TrimSpace(v), `"`)})
	}
	if len(out) == 0 {
		return nil, invalid("--params is empty")
	}
	return out, nil
}

var errOtherPage = errors.New("only the write cache bit of page 8 (caching) can be set; " +
	"the backing store determines the other pages")

// cachePage parses a mode page of the form PAGE:SUBPAGE:LENGTH:BYTE… and reports whether it
// disables the write cache. Only the caching page can be set, and within it only the write cache
// bit (SBC-3 6.5.5). "write-cache off" in targets.conf translates to this page.
func cachePage(v string) (off bool, err error) {
	var n []uint64
	for f := range strings.SplitSeq(v, ":") {
		x, err := strconv.ParseUint(f, 0, 8)
		if err != nil {
			return false, invalid("mode_page=%s: expected PAGE:SUBPAGE:LENGTH:BYTE:…", v)
		}
		n = append(n, x)
	}
	const caching, wce = 8, 4
	switch {
	case len(n) < 4 || uint64(len(n)-3) != n[2]:
		return false, invalid("mode_page=%s: LENGTH does not match the number of bytes that follow it", v)
	case n[0] != caching || n[1] != 0:
		return false, invalid("mode_page=%s: %w", v, errOtherPage)
	}
	return n[3]&wce == 0, nil
}

func (s *session) lunUpdate(r *request) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	l := findLUN(t, r.lun)
	if l == nil {
		return fail("can't find the logical unit")
	}
	ps, err := params(r.s('P'))
	if err != nil {
		return err
	}
	var q api.LUNSet
	for _, p := range ps {
		k, v := p[0], p[1]
		same := func(have string) error {
			if v == have {
				return nil
			}
			return invalid("%s=%s: the SCSI identity of a LUN is fixed when its volume is created, "+
				"so that it is the same on every node; the value is %q; "+
				"clusteradm lun create sets the identity with --wwid and --serial", k, v, have)
		}
		var b bool
		switch k {
		case "readonly":
			b, err = boolean(k, v)
			q.ReadOnly = &b
		case "removable":
			b, err = boolean(k, v)
			q.Removable = &b
		case "online":
			if b, err = boolean(k, v); err == nil && !b {
				err = invalid("online=%s: a single LUN cannot be offline; "+
					"remove it with --op delete, or take the target offline with --name state --value offline", v)
			}
		case "thin_provisioning":
			if b, err = boolean(k, v); err == nil && b != thin(s.volume(l.Volume)) {
				err = invalid("thin_provisioning=%s: cannot be changed, because the backing store determines this value", v)
			}
		case "scsi_id":
			err = same(scsiID(l))
		case "scsi_sn":
			err = same(scsiSN(s.volume(l.Volume)))
		case "vendor_id":
			err = same("BLKHOUSE")
		case "product_rev":
			err = same("0001")
		case "product_id":
			err = same(l.Volume)
		case "mode_page":
			b, err = cachePage(v)
			q.NoCache = &b
		case "sense_format", "lbppbe", "la_lba", "optimal_xfer_gran", "optimal_xfer_len", "path", "bsopts", "bsoflags",
			"rotation_rate":
			err = invalid("%s=%s: cannot be set, because the backing store determines this value", k, v)
		default:
			err = invalid("unknown parameter %q", k)
		}
		if err != nil {
			return err
		}
	}
	if q == (api.LUNSet{}) {
		return nil
	}
	_, err = api.Call(s.ctx, s.cl, api.RouteSetLUN, api.OfLUN[api.LUNSet]{IQN: t.IQN, Number: strconv.Itoa(r.lun), Body: q})
	return refusal(err, texts{api.CodeNotFound: "can't find the logical unit"})
}

func (s *session) accountNew(r *request) error {
	a, err := api.Call(s.ctx, s.cl, api.RouteCreateAccount,
		api.AccountCreate{Name: r.s('u'), Secret: r.s('p'), RequestID: uuid.NewString()})
	s.warnAbout(a.Warning)
	return refusal(err, texts{api.CodeExists: "this account already exists"})
}

func (s *session) accountDelete(r *request) error {
	done, err := api.Call(s.ctx, s.cl, api.RouteDeleteAccount, api.AccountDelete{Name: r.s('u'), Force: true})
	s.warnAbout(done.Warning)
	return refusal(err, texts{api.CodeNotFound: "can't find the account"})
}

func (s *session) accountBind(r *request) error {
	where := "discovery"
	if r.tid >= 0 {
		t, err := s.target(r.tid)
		if err != nil {
			return err
		}
		where = t.IQN
		if r.op == "bind" && r.has('O') && t.Outgoing != "" {
			return fail("this target already has an outgoing account")
		}
	}
	plain := api.AccountBind{Account: r.s('u'), Target: where, Outgoing: r.has('O'), Remove: r.op == "unbind"}
	forced := plain
	forced.Force = !plain.Remove
	a, err := postOverriding(s, api.RouteBindAccount, forced, plain)
	s.warnAbout(a.Warning)
	return refusal(err, texts{api.CodeExists: "this account already exists",
		api.CodeConflict: "this target already has an outgoing account", api.CodeNotFound: "can't find the account"})
}

func (s *session) systemUpdate(r *request) error {
	switch r.s('n') {
	case "debug":
		return invalid("debug: set log.level in the clusterd configuration file instead")
	case "iSNS", "iSNSServerIP", "iSNSServerPort", "iSNSAccessControl":
		return s.register(r.s('n'), r.s('v'))
	}
	return invalid("unknown parameter %q", r.s('n'))
}

func (s *session) systemDelete(*request) error {
	return invalid("this command cannot stop the daemon: use systemctl stop clusterd")
}

// portalChange opens or closes a portal on the node that receives the request. Like the original
// tool, it uses the same message for every error.
func (s *session) portalChange(r *request) error {
	k, v, _ := strings.Cut(r.s('P'), "=")
	if k != "portal" || v == "" {
		return invalid("parameter %q: expected portal=ADDRESS[:PORT]", r.s('P'))
	}
	v = api.PortalAddress(v)
	if r.op == "delete" {
		_, err := api.Call(s.ctx, s.cl, api.RouteRemovePortal, api.OfPortal[api.None]{Node: "-", Address: v})
		return refusal(err, nil)
	}
	p, err := api.Call(s.ctx, s.cl, api.RouteAddPortal, api.PortalAdd{Address: v})
	if err != nil {
		return refusal(err, nil)
	}
	if p.State == "failed" {
		// tgtd does not keep a portal that it failed to open.
		if _, err := api.Call(s.ctx, s.cl, api.RouteRemovePortal, api.OfPortal[api.None]{Node: p.Node, Address: p.Address}); err != nil {
			s.warn("could not remove portal %s: %v", p.Address, err)
		}
		return invalid("%s", p.Error)
	}
	return nil
}

func (s *session) lldChange(r *request) error {
	if r.op == "start" {
		return nil // the driver is always running
	}
	why := errors.New("this command cannot stop the iSCSI driver: " +
		"use systemctl stop clusterd, or take a target offline with --name state --value offline")
	if len(s.st.Targets) > 0 {
		return &failure{"this driver is busy", exitInvalid, why}
	}
	return invalid("%w", why)
}

// sid returns a cluster-wide session number. On the first node it equals the session's TSIH.
func (s *session) sid(x *api.Session) int64 {
	for _, n := range s.st.Nodes {
		if n.Name == x.Node {
			return int64(n.Index-1)<<16 | int64(x.TSIH)
		}
	}
	return int64(x.TSIH)
}

func (s *session) sessions(iqn string) ([]api.Session, error) {
	l, err := api.Call(s.ctx, s.cl, api.RouteListSessions, api.SessionQuery{})
	if err != nil {
		return nil, refusal(err, nil)
	}
	var out []api.Session
	for _, x := range l.Items {
		if iqn == "" || x.Target == iqn {
			out = append(out, x)
		}
	}
	slices.SortFunc(out, func(a, b api.Session) int { return int(s.sid(&a) - s.sid(&b)) })
	return out, nil
}

// refreshSessionCounts updates the session counts in the cached status from the live session list.
// The counts in the status date from each node's last lease renewal, and a target must not be
// deleted while a newer session is using it.
func (s *session) refreshSessionCounts() error {
	l, err := s.sessions("")
	if err != nil {
		return err
	}
	n := map[string]int{}
	for i := range l {
		n[l[i].Target]++
	}
	for i := range s.st.Targets {
		s.st.Targets[i].Sessions = n[s.st.Targets[i].IQN]
	}
	return nil
}

// bySID returns the session with the given number.
func (s *session) bySID(iqn string, sid int64) (*api.Session, error) {
	l, err := s.sessions(iqn)
	if err != nil {
		return nil, err
	}
	for i := range l {
		if s.sid(&l[i]) == sid {
			return &l[i], nil
		}
	}
	return nil, fail("can't find the session")
}

func (s *session) connDelete(r *request) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	x, err := s.bySID(t.IQN, r.sid)
	if err != nil {
		return err
	}
	if r.cid < 0 {
		return fail("can't find the connection")
	}
	_, err = api.Call(s.ctx, s.cl, api.RouteKillSession, api.SessionKill{Node: x.Node, TSIH: strconv.Itoa(int(x.TSIH))})
	return refusal(err, texts{api.CodeNotFound: "can't find the session"})
}
