package iscsiadm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

// session is a login to a target at a portal. All sessions with one target share its disks.
type session struct {
	SID       int                    `json:"sid"`
	Target    string                 `json:"target"`
	Host      string                 `json:"host"`
	Port      int                    `json:"port"`
	Tag       int                    `json:"tag"`
	Initiator string                 `json:"initiator"`
	Local     string                 `json:"local"` // local IP address
	CHAP      *iscsi.CHAPCredentials `json:"chap,omitempty"`
	Recovery  string                 `json:"recovery"` // seconds
	Params    [][2]string            `json:"params"`   // negotiated parameters
	Disks     int                    `json:"disks"`    // number of the holder's directory
	// Options is nil in a session that an earlier release started.
	Options *sessionOptions `json:"options,omitempty"`
}

func (s *session) String() string {
	return fmt.Sprintf("[sid: %d, target: %s, portal: %s,%d]", s.SID, s.Target, s.Host, s.Port)
}

func (s *session) at() string { return fmt.Sprintf("%s:%d,%d", bracket(s.Host), s.Port, s.Tag) }

func (t *tool) sessionPath(sid int) string {
	return filepath.Join(t.Dir, "sessions", strconv.Itoa(sid))
}

func (t *tool) record(s *session) error {
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return write(t.sessionPath(s.SID), string(b))
}

// nextSID returns a session ID that has never been used.
func (t *tool) nextSID() (int, error) {
	unlock, err := t.lock()
	if err != nil {
		return 0, err
	}
	defer unlock()
	path := filepath.Join(t.Dir, "last-sid")
	b, _ := os.ReadFile(path) // the file is missing before the first session
	n, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	return n + 1, write(path, fmt.Sprintln(n+1))
}

// sessions returns the active sessions. It deletes the files of sessions whose holder has exited.
func (t *tool) sessions() ([]*session, error) {
	files, err := filepath.Glob(filepath.Join(t.Dir, "sessions", "*"))
	if err != nil {
		return nil, err
	}
	var out []*session
	for _, f := range files {
		b, err := os.ReadFile(f)
		s := &session{}
		if err != nil || json.Unmarshal(b, s) != nil {
			continue
		}
		if !t.held(s.Disks) {
			_ = os.Remove(f)
			continue
		}
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b *session) int { return cmp.Compare(a.SID, b.SID) })
	return out, nil
}

// session implements -m session.
func (t *tool) session() error {
	if t.has("uRs") {
		return t.sessionsOf()
	}
	if t.op&^opShow != 0 && t.sid < 0 {
		return refuse(errInvalid, "add -r SID, or use -m node", "session mode: -o %s needs a session", t.given['o'])
	}
	all, err := t.sessions()
	if err != nil {
		return err
	}
	if t.sid >= 0 {
		if all, err = only(all, t.sid); err != nil {
			return err
		}
		t.level = max(t.level, 0)
	}
	switch {
	case len(all) == 0:
		return fail(errNone, "iscsiadm: No active sessions.")
	case t.op == opNew:
		return refuse(errNotSupp, "log in at another portal for a second path",
			"-o new: a second session at one portal is not supported")
	case t.op&^opShow != 0:
		return t.changeNodes(selection{target: all[0].Target, hosts: []string{all[0].Host}, port: all[0].Port, tag: noTag})
	}
	if t.level > 3 {
		return fail(errInvalid, "iscsiadm: Invalid info level %d. Try 0 - 3.", t.level)
	}
	if t.level > 0 {
		t.tree(all)
		return nil
	}
	for _, s := range all {
		t.printf("tcp: [%d] %s %s (non-flash)\n", s.SID, s.at(), s.Target)
	}
	return nil
}

func only(all []*session, sid int) ([]*session, error) {
	for _, s := range all {
		if s.SID == sid {
			return []*session{s}, nil
		}
	}
	return nil, fail(errSysfs,
		"iscsiadm: could not read session targetname: 5\niscsiadm: Could not get session info for sid %d", sid)
}

// sessionsOf applies the requested action (logout, rescan or statistics) to the selected sessions.
func (t *tool) sessionsOf() error {
	all, err := t.sessions()
	if err != nil {
		return err
	}
	sel, err := t.selection(true)
	if err != nil {
		return err
	}
	if t.sid >= 0 {
		if all, err = only(all, t.sid); err != nil {
			return err
		}
	}
	all = slices.DeleteFunc(all, func(s *session) bool { return !sel.matches(s.Target, s.Host, s.Port) })
	if t.has("U") {
		nodes, err := t.nodes(everyNode)
		if err != nil {
			return err
		}
		all = slices.DeleteFunc(all, func(s *session) bool {
			i := slices.IndexFunc(nodes, func(n *node) bool { return n.inUse([]*session{s}) })
			if i < 0 {
				return true // open-iscsi skips a session that has no record.
			}
			// The host may have booted from an onboot target, so -U leaves its session alone.
			return nodes[i].values["node.startup"] == "onboot" || !nodes[i].startsWith(t.startup)
		})
	}
	if len(all) == 0 {
		if t.has("s") {
			return fail(errNone, "iscsiadm: No session found.")
		}
		return fail(errNone, "iscsiadm: No matching sessions found")
	}
	switch {
	case t.has("s"):
		for _, s := range all {
			c := t.counters(s.Disks)
			t.printf("Stats for session %s\niSCSI SNMP:\n\ttxdata_octets: %d\n\trxdata_octets: %d\n", s.String(),
				c.Sent, c.Received)
		}
		return nil
	case t.has("R"):
		for _, s := range all {
			t.printf("Rescanning session %s\n", s.String())
			if err := t.rescan(s.Disks); err != nil {
				return err
			}
		}
		return nil
	}
	return t.logout(all)
}

// logout logs out of the sessions. A target's disks are detached with its last session, after all
// written data is durable.
func (t *tool) logout(all []*session) error {
	for _, s := range all {
		t.printf("Logging out of session %s\n", s.String())
	}
	failed := false
	for _, s := range all {
		if err := t.end(s); err != nil {
			failed = true
			fmt.Fprintf(t.Err, "iscsiadm: Could not logout of %s.\n"+
				"iscsiadm: initiator reported error (%d - iSCSI logout failed)\n  why: %v\n", s, errLogout, err)
			continue
		}
		t.printf("Logout of %s successful.\n", s.String())
	}
	if failed {
		return fail(errLogout, "iscsiadm: Could not logout of all requested sessions")
	}
	return nil
}

func (t *tool) end(s *session) error {
	unlock, err := t.lockOf("login-" + s.Target)
	if err != nil {
		return err
	}
	defer unlock()
	all, err := t.sessions()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(all, func(o *session) bool { return o.Disks == s.Disks && o.SID != s.SID }) {
		if err := t.stopHolder(s); err != nil {
			return err
		}
	}
	if err := os.Remove(t.sessionPath(s.SID)); err != nil && !os.IsNotExist(err) {
		return err
	}
	return nil
}

// tree prints the output for -P 1 to -P 3.
func (t *tool) tree(all []*session) {
	const line = "\t\t************************\n"
	last := ""
	slices.SortStableFunc(all, func(a, b *session) int { return strings.Compare(a.Target, b.Target) })
	for _, s := range all {
		if s.Target != last {
			t.printf("Target: %s (non-flash)\n", s.Target)
			last = s.Target
		}
		t.printf("\tCurrent Portal: %s\n\tPersistent Portal: %s\n", s.at(), s.at())
		t.printf("\t\t**********\n\t\tInterface:\n\t\t**********\n\t\tIface Name: default\n"+
			"\t\tIface Transport: tcp\n\t\tIface Initiatorname: %s\n"+
			"\t\tIface IPaddress: %s\n\t\tIface HWaddress: default\n\t\tIface Netdev: default\n\t\tSID: %d\n"+
			"\t\tiSCSI Connection State: LOGGED IN\n\t\tiSCSI Session State: LOGGED_IN\n"+
			"\t\tInternal iscsid Session State: NO CHANGE\n", s.Initiator, ip(s.Local), s.SID)
		if t.level >= 2 {
			chap := cmp.Or(s.CHAP, &iscsi.CHAPCredentials{})
			password, passwordIn := "********", "********"
			if t.has("S") {
				password, passwordIn = display(string(chap.Secret)), display(string(chap.PeerSecret))
			}
			t.printf("\t\t*********\n\t\tTimeouts:\n\t\t*********\n\t\tRecovery Timeout: %s\n", s.Recovery)
			t.printf("\t\t*****\n\t\tCHAP:\n\t\t*****\n\t\tusername: %s\n\t\tpassword: %s\n\t\tusername_in: %s\n\t\tpassword_in: %s\n",
				display(chap.User), password, display(chap.PeerUser), passwordIn)
			t.printf(line + "\t\tNegotiated iSCSI params:\n" + line)
			for _, p := range s.Params {
				t.printf("\t\t%s: %s\n", p[0], p[1])
			}
		}
		if t.level < 3 {
			continue
		}
		t.printf(line+"\t\tAttached SCSI devices:\n"+line+"\t\tHost Number: %d\tState: running\n", s.Disks)
		for _, d := range t.disks(s.Disks) {
			t.printf("\t\tscsi%d Channel 00 Id 0 Lun: %d\n\t\t\tAttached scsi disk %s\t\tState: running\n", s.Disks,
				d.LUN, d.Path)
		}
	}
}

func ip(s string) string {
	if a := net.ParseIP(s); a != nil && a.To4() == nil {
		return "[" + s + "]"
	}
	return s
}
