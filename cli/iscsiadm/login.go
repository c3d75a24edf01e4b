package iscsiadm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// login logs in to the nodes one after another. The first failure determines the exit code.
func (t *tool) login(nodes []*node) error {
	there, err := t.sessions()
	if err != nil {
		return err
	}
	code := 0
	var todo []*node
	for _, n := range nodes {
		if n.inUse(there) {
			fmt.Fprintln(t.Err, "iscsiadm: default: 1 session requested, but 1 already present.")
			code = errExists
			continue
		}
		t.printf("Logging in to [iface: default, target: %s, portal: %s]\n", n.target, n.portal())
		todo = append(todo, n)
	}
	for _, n := range todo {
		if err := t.loginTo(n); err != nil {
			c := codeOf(err)
			fmt.Fprintf(t.Err, "iscsiadm: Could not login to [iface: default, target: %s, portal: %s].\n"+
				"iscsiadm: initiator reported error (%d - %s)\n",
				n.target, n.portal(), c, reasons[c])
			if errors.As(err, new(*failure)) {
				fmt.Fprintln(t.Err, printable.Text(err.Error()))
			} else if c == errTrans {
				fmt.Fprintf(t.Err, "  why: %v\n", err)
			}
			if code == 0 {
				code = c
			}
			continue
		}
		t.printf("Login to [iface: default, target: %s, portal: %s] successful.\n", n.target, n.portal())
	}
	if code != 0 {
		return fail(code, "iscsiadm: Could not log into all portals")
	}
	return nil
}

// loginByStartup implements -L. Among the nodes with node.leading_login, it logs in to only one
// portal of each target, the first that accepts the login.
func (t *tool) loginByStartup(nodes []*node) error {
	var ordinary, leading []*node
	for _, n := range nodes {
		switch {
		case !n.startsWith(t.startup):
		case n.values["node.leading_login"] == "Yes":
			leading = append(leading, n)
		default:
			ordinary = append(ordinary, n)
		}
	}
	if len(ordinary)+len(leading) == 0 {
		return errNoRecords
	}
	first := t.login(ordinary)
	failed := map[string]error{} // by target
	for _, n := range leading {
		sessions, err := t.sessions()
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(sessions, func(s *session) bool { return s.Target == n.target }) {
			failed[n.target] = t.login([]*node{n})
		}
	}
	for _, n := range leading {
		first = cmp.Or(first, failed[n.target])
	}
	return first
}

// loginTo verifies with a test login that the target accepts this initiator at the node's portal.
// It then starts the target's holder process, unless one is running.
func (t *tool) loginTo(n *node) error {
	unlock, err := t.lockOf("login-" + n.target)
	if err != nil {
		return err
	}
	defer unlock()
	there, err := t.sessions()
	if err != nil || n.inUse(there) {
		return err
	}
	s, err := t.sessionFor(n)
	if err != nil {
		return err
	}
	for _, o := range there {
		if o.Target != s.Target {
			continue
		}
		if name := t.holderSession(o).weakerSetting(s); name != "" {
			return refuse(errInvalid, "log out of the target with -m node -T "+s.Target+" -u, then log in again",
				"%s differs from the running session, whose settings apply to all portals of the target", name)
		}
		s.Disks = o.Disks
	}
	ctx, cancel := context.WithTimeout(t.ctx, s.Options.LoginTimeout)
	defer cancel()
	cfg := s.config()
	cfg.Path = 1 // a different ISID from the holder's first path
	cfg.LoginTimeout = s.Options.LoginTimeout
	cfg.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := (&net.Dialer{}).DialContext(ctx, network, addr)
		if err == nil {
			s.Local, _, _ = net.SplitHostPort(c.LocalAddr().String())
		}
		return c, err
	}
	x, err := initiator.Login(ctx, n.address(), n.target, cfg)
	if err != nil {
		return err
	}
	p := x.Params()
	s.Tag = int(x.TPGT())
	s.Params = [][2]string{{"HeaderDigest", digest(p.HeaderDigest)}, {"DataDigest", digest(p.DataDigest)},
		{"MaxRecvDataSegmentLength", fmt.Sprint(p.MaxRecv)}, {"MaxXmitDataSegmentLength", fmt.Sprint(p.MaxSend)},
		{"FirstBurstLength", fmt.Sprint(p.FirstBurstLength)}, {"MaxBurstLength", fmt.Sprint(p.MaxBurstLength)},
		{"ImmediateData", yes(p.ImmediateData)}, {"InitialR2T", yes(p.InitialR2T)}, {"MaxOutstandingR2T",
			fmt.Sprint(p.MaxOutstandingR2T)}}
	if err := x.Logout(ctx); err != nil {
		return err
	}
	if err := s.checkDigests(p); err != nil {
		return err
	}

	if s.SID, err = t.nextSID(); err != nil {
		return err
	}
	if s.Disks == 0 {
		s.Disks = s.SID
		if err := t.startHolder(ctx, s); err != nil {
			return err
		}
		return t.record(s)
	}
	if err := t.record(s); err != nil || s.Options.ManualScan {
		return err
	}
	return t.rescan(s.Disks) // another portal may provide more disks
}

func digest(crc32c bool) string {
	if crc32c {
		return "CRC32C"
	}
	return "None"
}

func yes(b bool) string {
	if b {
		return "Yes"
	}
	return "No"
}

// codeOf returns the exit code for a failed login.
func codeOf(err error) int {
	var refused *iscsi.LoginError
	var ne net.Error
	var f *failure
	switch {
	case errors.As(err, &f):
		return f.code
	case errors.As(err, &refused) && (refused.Status == iscsi.StatusAuthFailure || refused.Status == iscsi.StatusForbidden):
		return errAuth
	case errors.As(err, &refused):
		return errFatal
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &ne) && ne.Timeout():
		return errTimeout
	}
	return errTrans
}
