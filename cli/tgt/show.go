package tgt

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
)

func yes(b bool) string {
	if b {
		return "Yes"
	}
	return "No"
}

func scsiID(l *api.LUN) string { return strings.TrimPrefix(l.WWID, "3") }

func scsiSN(v *api.Volume) string {
	if v == nil {
		return ""
	}
	return cmp.Or(v.Serial, strings.ReplaceAll(v.UUID, "-", ""))
}

func thin(v *api.Volume) bool { return v != nil && !strings.HasPrefix(v.Store, "block:") }

// backing returns the -b argument that would recreate the LUN.
func backing(v *api.Volume, name string) string {
	if v != nil && v.Store != "" {
		if u, err := storeurl.Parse(v.Store); err == nil && (u.Scheme == storeurl.File || u.Scheme == storeurl.Block) {
			return u.Path
		}
	}
	return "volume:" + name
}

func (s *session) targetShow(r *request) error {
	if r.tid >= 0 {
		t, err := s.target(r.tid)
		if err != nil {
			return err
		}
		// For a target that redirects its initiators, the original tool shows only the redirection.
		if portal, forever := api.RedirectOf(t.Params); portal != "" {
			reason := "Temporary"
			if forever {
				reason = "Permanent"
			}
			host, port, err := net.SplitHostPort(portal)
			if err != nil {
				return err
			}
			s.printf("RedirectAddress=%s\nRedirectPort=%s\nRedirectReason=%s\n", host, port, reason)
			return nil
		}
		for _, p := range api.TargetParams {
			v, ok := t.Params[p.Name]
			if !ok {
				v = p.Default
			}
			s.printf("%s=%s\n", p.Name, v)
		}
		return nil
	}
	all, err := s.sessions("")
	if err != nil {
		return err
	}
	for i := range s.st.Targets {
		t := &s.st.Targets[i]
		var mine []api.Session
		for _, x := range all {
			if x.Target == t.IQN {
				mine = append(mine, x)
			}
		}
		s.showTarget(t, mine)
	}
	return nil
}

func (s *session) showTarget(t *api.Target, sess []api.Session) {
	state := "ready"
	if t.Offline {
		state = "offline"
	}
	s.printf("Target %d: %s\n    System information:\n        Driver: iscsi\n        State: %s\n", t.TID, t.IQN, state)
	if n := t.Params["nop_interval"]; n != "" && n != "0" {
		c := t.Params["nop_count"]
		if c == "" {
			c = "0"
		}
		s.printf("        Nop interval: %s\n        Nop count: %s\n", n, c)
	}
	s.printf("    I_T nexus information:\n")
	for _, x := range sess {
		alias := x.Alias
		if alias == "" {
			alias = "none"
		}
		s.printf("        I_T nexus: %d\n            Initiator: %s alias: %s\n", s.sid(&x), x.Initiator, alias)
		for c := range max(x.Connections, 1) { // the API reports one address for all connections
			s.printf("            Connection: %d\n                IP Address: %s\n", c, host(x.Address))
		}
	}
	s.printf("    LUN information:\n")
	if findLUN(t, 0) == nil {
		s.printf("        LUN: 0\n            Type: controller\n            SCSI ID: IET     %04x0000\n"+
			"            SCSI SN: beaf%d0\n", t.TID, t.TID)
		s.printf("            Size: 0 MB, Block size: 1\n            Online: Yes\n            Removable media: No\n" +
			"            Prevent removal: No\n            Readonly: No\n            SWP: No\n" +
			"            Thin-provisioning: No\n")
		s.printf("            Backing store type: null\n            Backing store path: None\n            Backing store flags: \n")
	}
	luns := slices.Clone(t.LUNs)
	slices.SortFunc(luns, func(a, b api.LUN) int { return a.LUN - b.LUN })
	for _, l := range luns {
		v := s.volume(l.Volume)
		size, block := int64(0), 512
		if v != nil {
			size, block = v.Size, v.BlockSize
		}
		s.printf("        LUN: %d\n            Type: disk\n            SCSI ID: %s\n            SCSI SN: %s\n", l.LUN,
			scsiID(&l), scsiSN(v))
		s.printf("            Size: %d MB, Block size: %d\n            Online: %s\n", size/1000/1000, block,
			yes(l.State == api.HealthOK || l.State == api.HealthDegraded))
		s.printf("            Removable media: %s\n            Prevent removal: No\n            Readonly: %s\n"+
			"            SWP: No\n            Thin-provisioning: %s\n", yes(l.Removable), yes(l.ReadOnly), yes(thin(v)))
		s.printf("            Backing store type: rdwr\n            Backing store path: %s\n"+
			"            Backing store flags: \n", backing(v, l.Volume))
	}
	s.printf("    Account information:\n")
	for _, n := range t.Incoming {
		s.printf("        %s\n", n)
	}
	if t.Outgoing != "" {
		s.printf("        %s (outgoing)\n", t.Outgoing)
	}
	s.printf("    ACL information:\n")
	for _, a := range rules(&t.ACL) {
		s.printf("        %s\n", a)
	}
	s.warnIfClosed(t)
}

// rules returns the entries of an ACL in tgtadm's format, addresses first and then names.
func rules(l *api.ACL) []string {
	addrs, names := split(l)
	return append(addrs, names...)
}

func split(l *api.ACL) (addrs, names []string) {
	all := l.Open || slices.Contains(l.Addresses, everywhere[0]) && slices.Contains(l.Addresses, everywhere[1])
	for _, a := range l.Addresses {
		if all && slices.Contains(everywhere, a) {
			continue
		}
		// Print a single address without its prefix length.
		a = strings.TrimSuffix(a, "/32")
		if strings.Contains(a, ":") {
			a = strings.TrimSuffix(a, "/128")
		}
		addrs = append(addrs, a)
	}
	if all {
		addrs = append(addrs, "ALL")
	}
	return addrs, slices.Clone(l.Initiators)
}

func host(addr string) string {
	if h, _, err := net.SplitHostPort(addr); err == nil {
		return h
	}
	return addr
}

func (s *session) accounts() ([]api.Account, error) {
	l, err := api.Call(s.ctx, s.cl, api.RouteListAccounts, api.None{})
	return l.Items, refusal(err, nil)
}

func (s *session) accountShow(*request) error {
	as, err := s.accounts()
	if err != nil {
		return err
	}
	s.printf("Account list:\n")
	for _, a := range as {
		s.printf("    %s\n", a.Name)
	}
	return nil
}

func (s *session) systemShow(*request) error {
	as, err := s.accounts()
	if err != nil {
		return err
	}
	s.printf("System:\n    State: ready\n    debug: off\nLLDs:\n    iscsi: ready\nBacking stores:\n" +
		"    rdwr (bsoflags direct)\nDevice types:\n    disk\n")
	// List incoming accounts first, as the daemon does.
	var in, out []string
	for _, a := range as {
		for _, b := range a.Bindings {
			switch {
			case b.Target != "discovery":
			case b.Direction == "outgoing":
				out = append(out, a.Name+" (outgoing)")
			default:
				in = append(in, a.Name)
			}
		}
	}
	if len(in)+len(out) > 0 {
		s.printf("    Account information:\n\n")
	}
	for _, n := range append(in, out...) {
		s.printf("    %s\n", n)
	}
	at, err := s.registration()
	if err != nil { // the leader runs an older release
		at = map[string]string{"iSNS": "Off", "iSNSServerPort": "3205"}
	}
	s.printf("iSNS:\n    iSNS=%s\n    iSNSServerIP=%s\n    iSNSServerPort=%s\n    iSNSAccessControl=Off\n", at["iSNS"],
		at["iSNSServerIP"], at["iSNSServerPort"])
	return nil
}

func (s *session) portalShow(*request) error {
	nodes := slices.Clone(s.st.Nodes)
	slices.SortFunc(nodes, func(a, b api.Node) int { return b.Index - a.Index })
	for _, n := range nodes {
		if n.State != api.NodeOnline || !slices.Contains(n.Roles, "storage") {
			continue
		}
		// newest first; added portals come after those from the config file
		for _, p := range slices.Backward(n.Portals) {
			s.printf("Portal: %s,%d\n", p, n.Index)
		}
	}
	return nil
}

func (s *session) lldShow(*request) error {
	s.printf("LLDs:\n    iscsi: ready\n")
	for _, t := range s.st.Targets {
		s.printf("        Target %d: %s\n", t.TID, t.IQN)
	}
	return nil
}

func (s *session) connShow(r *request) error {
	t, err := s.target(r.tid)
	if err != nil {
		return err
	}
	l, err := s.sessions(t.IQN)
	if err != nil {
		return err
	}
	for _, x := range l {
		s.printf("Session: %d\n    Connection: 0\n        Initiator: %s\n        IP Address: %s\n", s.sid(&x),
			x.Initiator, host(x.Address))
	}
	return nil
}

func (s *session) sessionShow(*request) error {
	return invalid("--mode session has no show operation, as in the original tgtadm: " +
		"use --mode conn --op show --tid N, or clusteradm session list")
}

const (
	statHead = "tgt lun sid rd_subm(bytes,cmds) rd_done(bytes,cmds) wr_subm(bytes,cmds) wr_done(bytes,cmds) errs\n"
	connHead = "sid cid rxdata_octets txdata_octets dataout_pdus datain_pdus cmd_pdus rsp_pdus\n"
)

// stat prints the I/O statistics of each LUN, summed over all nodes. tgtd prints a row for each
// session and LUN. Here the sid column is a dash, and "session stat" shows the statistics of a
// session.
func (s *session) stat(r *request) error {
	iqn := ""
	if r.tid >= 0 {
		t, err := s.target(r.tid)
		if err != nil {
			return err
		}
		if r.mode == "logicalunit" && r.lun != 0 && findLUN(t, r.lun) == nil {
			return fail("can't find the logical unit")
		}
		iqn = t.IQN
	}
	st, err := api.Call(s.ctx, s.cl, api.RouteGetStats, api.StatsQuery{})
	if err != nil {
		return refusal(err, nil)
	}
	s.printf(statHead)
	for i := range s.st.Targets {
		t := &s.st.Targets[i]
		for _, l := range t.LUNs {
			if iqn != "" && t.IQN != iqn || r.mode == "logicalunit" && l.LUN != r.lun {
				continue
			}
			var sum api.IOStats
			var errs uint64
			used := false
			for _, n := range st.Nodes {
				for k := range n.LUNs {
					if x := &n.LUNs[k]; x.Target == t.IQN && x.LUN == l.LUN && x.Sessions > 0 {
						used = true
						sum.Reads, sum.ReadBytes = sum.Reads+x.Reads, sum.ReadBytes+x.ReadBytes
						sum.Writes, sum.WriteBytes = sum.Writes+x.Writes, sum.WriteBytes+x.WriteBytes
						errs += x.Failed()
					}
				}
			}
			if used { // like tgtd, print no row for a LUN without sessions
				s.statRow(t.TID, fmt.Sprint(l.LUN), "-", &sum, errs)
			}
		}
	}
	return nil
}

// statRow prints one row of statistics. The submitted and done columns are equal, because commands
// in flight are not counted separately.
func (s *session) statRow(tid int, lun, sid string, x *api.IOStats, errs uint64) {
	s.printf("%3d %3s %3s %12d %6d %12d %6d %12d %6d %12d %6d %4d\n", tid, lun, sid, x.ReadBytes, x.Reads, x.ReadBytes,
		x.Reads, x.WriteBytes, x.Writes, x.WriteBytes, x.Writes, errs)
}

// connRow prints a connection's statistics. Of the PDU counters only commands are counted; tgtd
// prints 0 there.
func (s *session) connRow(x *api.Session) {
	s.printf(connHead)
	s.printf("%3d %3d %13d %13d %12d %11d %8d %8d\n", s.sid(x), 0, x.WriteBytes, x.ReadBytes, 0, 0, x.Commands, 0)
}

func (s *session) sessionStat(r *request) error {
	x, err := s.bySID("", r.sid)
	if err != nil {
		return err
	}
	s.printf(statHead)
	for _, t := range s.st.Targets {
		if t.IQN == x.Target {
			io := x.IO
			if io == nil { // the session's node could not be queried
				io = &api.IOStats{ReadBytes: x.ReadBytes, WriteBytes: x.WriteBytes}
			}
			s.statRow(t.TID, "-", fmt.Sprint(s.sid(x)), io, io.Failed())
		}
	}
	s.printf("\n")
	s.connRow(x)
	return nil
}

func (s *session) connStat(r *request) error {
	x, err := s.bySID("", r.sid)
	if err != nil {
		return err
	}
	s.connRow(x)
	return nil
}
