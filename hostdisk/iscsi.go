package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Exit codes of iscsiadm.
const (
	sessionExists = 15
	noRecords     = 21
	authFailed    = 24
	// notConnected means that iscsid cannot close a session, because the session has not
	// reconnected since iscsid was restarted.
	notConnected = 32
)

// Login timeouts. A login that has not completed after loginTime continues in the background.
const (
	dialTime  = 2 * time.Second
	loginTime = 15 * time.Second
)

// logoutTime limits a logout, which hangs if iscsid is stopped meanwhile.
const logoutTime = 30 * time.Second

// minRecovery is the lowest safe replacement_timeout in seconds; see settings.
const minRecovery = 3

// settings returns the open-iscsi settings of a session. They make a dead path fail within seconds.
// The target drops an unresponsive connection after 2 s, and only then may a write be retried on
// another path (SAFETY §4), so replacement_timeout must be at least 3.
func settings(g *api.DiskGrant) [][2]string {
	return [][2]string{
		// Our own boot unit attaches the disk, once the cluster grants access.
		{"node.startup", "manual"},
		{"node.session.auth.authmethod", "CHAP"},
		{"node.session.auth.username", g.User},
		{"node.session.auth.password", g.Secret},
		// Override values that this host's iscsid.conf may set for other targets.
		{"node.session.auth.username_in", ""},
		{"node.session.auth.password_in", ""},
		{"node.conn[0].startup", "manual"},
		{"node.session.reopen_max", "0"}, // never give up on a lost session
		{"node.session.nr_sessions", "1"},
		{"node.session.scan", "auto"},
		{"node.session.timeo.replacement_timeout", strconv.Itoa(minRecovery)},
		{"node.conn[0].timeo.noop_out_interval", "2"},
		{"node.conn[0].timeo.noop_out_timeout", "2"},
		// Keep retrying a node that is down until it returns.
		{"node.session.initial_login_retry_max", "1000000"},
	}
}

// session is an iSCSI session in the kernel.
type session struct {
	dir     string
	address string // the portal for which it was created, as ADDRESS:PORT
	state   string // LOGGED_IN, FAILED, FREE
}

// disk returns the block device of a LUN in the session, or "" if it does not exist yet.
func (s *session) disk(lun int) string {
	found, err := filepath.Glob(filepath.Join(s.dir, "device/target*", "*:*:*:"+strconv.Itoa(lun), "block/*"))
	if err != nil || len(found) == 0 {
		return ""
	}
	return filepath.Base(found[0])
}

func readTrimmed(parts ...string) string {
	b, err := os.ReadFile(filepath.Join(parts...))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// sessions returns the sessions with a target, keyed by the portal for which each was created.
func sessions(target string) map[string]*session {
	out := map[string]*session{}
	dirs, err := filepath.Glob("/sys/class/iscsi_session/session*")
	if err != nil {
		return out
	}
	for _, dir := range dirs {
		if readTrimmed(dir, "targetname") != target {
			continue
		}
		s := &session{dir: dir, state: readTrimmed(dir, "state")}
		conns, err := filepath.Glob(filepath.Join(dir, "device/connection*/iscsi_connection/connection*"))
		if err != nil || len(conns) == 0 {
			continue
		}
		s.address = net.JoinHostPort(readTrimmed(conns[0], "persistent_address"), readTrimmed(conns[0], "persistent_port"))
		out[s.address] = s
	}
	return out
}

// loggedIn reports whether this host is logged in to a target through any portal.
func loggedIn(target string) bool {
	for _, s := range sessions(target) {
		if s.state == "LOGGED_IN" {
			return true
		}
	}
	return false
}

// raiseRecoveryTimeouts restores minRecovery on the sessions of a disk. multipathd overwrites the
// timeout with fast_io_fail_tmo, and no per-disk setting takes precedence over a fast_io_fail_tmo
// in the overrides section.
func (h *Host) raiseRecoveryTimeouts(g *api.DiskGrant) {
	for _, s := range sessions(g.Target) {
		if !s.failsTooSoon() {
			continue
		}
		outcome := "the timeout was raised"
		if err := os.WriteFile(filepath.Join(s.dir, "recovery_tmo"), []byte(strconv.Itoa(minRecovery)), 0); err != nil {
			outcome = err.Error()
		}
		h.warn("the path to %s through %s times out in less than %d s, which can reorder writes (%s); %s",
			g.Volume, s.address, minRecovery, outcome, fixRecovery)
	}
}

const fixRecovery = "remove fast_io_fail_tmo from the overrides section of /etc/multipath.conf"

// failsTooSoon reports whether the kernel would resend a write on another path before the target
// has discarded it.
func (s *session) failsTooSoon() bool {
	n, err := strconv.Atoi(readTrimmed(s.dir, "recovery_tmo"))
	return err == nil && n >= 0 && n < minRecovery
}

// listens reports whether an abstract Unix socket with the given name exists.
func listens(socket string) bool {
	return strings.Contains(readTrimmed("/proc/net/unix"), "@"+socket)
}

const (
	iscsidSocket     = "ISCSIADM_ABSTRACT_NAMESPACE"
	multipathdSocket = "/org/kernel/linux/storage/multipathd"
)

// ensureDaemons configures multipathd for a disk and ensures that iscsid and multipathd are
// running.
func (h *Host) ensureDaemons(ctx context.Context, g *api.DiskGrant) error {
	if err := h.configure(ctx, g); err != nil {
		return err
	}
	for _, s := range []struct{ socket, unit string }{{iscsidSocket, "iscsid"}, {multipathdSocket, "multipathd"}} {
		if listens(s.socket) {
			continue
		}
		if !systemd.Booted() {
			return api.Errorf(api.CodeRefused, "start "+s.unit, "%s is not running", s.unit)
		}
		h.log("starting %s", s.unit)
		if _, err := runTool(ctx, "systemctl", "start", s.unit); err != nil {
			return api.Errorf(api.CodeRefused, advice.Shell("systemctl status %s", s.unit), "cannot start %s: %v", s.unit, err)
		}
		for end := time.Now().Add(10 * time.Second); !listens(s.socket); {
			if time.Now().After(end) || sleep(ctx, 50*time.Millisecond) != nil {
				return api.Errorf(api.CodeRefused, advice.Shell("systemctl status %s", s.unit),
					"%s was started but does not respond",
					s.unit)
			}
		}
	}
	return nil
}

// updateRecord applies settings to an open-iscsi record and reports whether the record changed. It
// edits the file directly, because any user could read a secret in the arguments of iscsiadm.
func updateRecord(ctx context.Context, path string, want [][2]string) (changed bool, err error) {
	unlock, err := openiscsi.Lock(ctx, openiscsi.RecordLock)
	if err != nil {
		return false, fmt.Errorf("another process has locked the open-iscsi records (%s.write): %w",
			openiscsi.RecordLock, err)
	}
	defer unlock()
	b, err := textfile.ReadFile(path, textfile.MaxConfig)
	if err != nil {
		return false, fmt.Errorf("read an open-iscsi record: %w", err)
	}
	for _, l := range want {
		changed = changed || openiscsi.Value(b, l[0]) != l[1]
	}
	if !changed {
		return false, nil
	}
	return true, durable.WriteFile(path, openiscsi.Set(b, want), 0o600)
}

// records returns the paths of open-iscsi's node records for a target, keyed by "ADDRESS,PORT".
func records(target string) map[string]string {
	out := map[string]string{}
	for _, dir := range []string{openiscsi.Dir, openiscsi.RecordDir} {
		found, err := filepath.Glob(filepath.Join(dir, "nodes", target, "*", iface))
		if err != nil {
			continue
		}
		for _, path := range found {
			if at := strings.Split(filepath.Base(filepath.Dir(path)), ","); len(at) > 1 {
				out[at[0]+","+at[1]] = path
			}
		}
	}
	return out
}

// ensureNodeRecord creates or updates the open-iscsi node record of a portal, including the login
// settings, and reports whether the record changed.
func ensureNodeRecord(ctx context.Context, g *api.DiskGrant, p api.DiskPortal) (changed bool, err error) {
	addr, port, err := net.SplitHostPort(p.Address)
	if err != nil {
		return false, fmt.Errorf("portal %s: %w", p.Address, err)
	}
	key := addr + "," + port
	path := records(g.Target)[key]
	if path != "" && !recordComplete(path, g.Target) {
		if err := os.Remove(path); err != nil {
			return false, fmt.Errorf("remove a damaged open-iscsi record: %w", err)
		}
		path = ""
	}
	if path == "" {
		if _, err := runTool(ctx, "iscsiadm", append(nodeArgs(g.Target, p), "-o", "new")...); err != nil {
			return false, fmt.Errorf("create the open-iscsi record for %s: %w", p.Address, err)
		}
		if path = records(g.Target)[key]; path == "" {
			return false, fmt.Errorf("open-iscsi has no record of %s in %s or %s", p.Address, openiscsi.Dir,
				openiscsi.RecordDir)
		}
	}
	return updateRecord(ctx, path, append(settings(g), [2]string{"iface.initiatorname", g.Initiator}))
}

// recordComplete reports whether a node record is complete enough for open-iscsi to find the
// portal. iscsiadm writes records in place, so a power failure or a full disk can leave one empty
// or truncated.
func recordComplete(path, target string) bool {
	b, err := textfile.ReadFile(path, textfile.MaxConfig)
	return err == nil && openiscsi.Value(b, "node.name") == target &&
		openiscsi.Value(b, "node.conn[0].address") != "" && strings.Contains(string(b), "# END RECORD")
}

// nodeArgs returns the iscsiadm arguments that select one portal of a target.
func nodeArgs(target string, p api.DiskPortal) []string {
	return []string{"-m", "node", "-T", target, "-p", fmt.Sprintf("%s,%d", p.Address, p.Group), "-I", iface}
}

// login logs in to all portals concurrently. It returns an error if no path comes up.
func (h *Host) login(ctx context.Context, g *api.DiskGrant) ([]Path, error) {
	if err := h.renewSessions(ctx, g); err != nil {
		h.warn("%v", err) // the logins below try again
	}
	h.log("logging in to %d portals of %s", len(g.Portals), g.Target)
	paths, errs, changed := make([]Path, len(g.Portals)), make([]error, len(g.Portals)), make([]bool, len(g.Portals))
	// Write all records before the first login, which may hold the record lock.
	for i, p := range g.Portals {
		var err error
		if changed[i], err = ensureNodeRecord(ctx, g, p); err != nil {
			return nil, err
		}
	}
	var wg sync.WaitGroup
	for i, p := range g.Portals {
		wg.Go(func() { paths[i], errs[i] = h.loginPortal(ctx, g, p, changed[i]) })
	}
	wg.Wait()

	why := "no node has a replica of the volume"
	for i := range paths {
		if paths[i].Up {
			return paths, h.logoutPortals(ctx, g, formerPortals(g))
		}
		if errs[i] != nil {
			return paths, errs[i]
		}
		why = paths[i].Address + ": " + paths[i].Why
	}
	return paths, api.Errorf(api.CodeUnreachable, advice.Run("disk check %s", g.Volume), "no path to %s is up (%s)",
		g.Volume, why)
}

// loginPortal logs in to one portal. It returns an error only if ctx is done. A problem with the
// path is reported in the returned Path.
func (h *Host) loginPortal(ctx context.Context, g *api.DiskGrant, p api.DiskPortal, changed bool) (Path, error) {
	x := Path{Node: p.Node, Address: p.Address}
	if s := sessions(g.Target)[p.Address]; s != nil {
		if s.state == "LOGGED_IN" {
			x.Up = true
			return x, nil
		}
		if x.Why = probePortal(ctx, p.Address); x.Why != "" && !changed {
			return x, nil // iscsid keeps retrying
		}
		if _, err := runTool(ctx, "iscsiadm", append(nodeArgs(g.Target, p), "-u")...); err != nil && exitCode(err) != noRecords {
			x.Why = err.Error()
			if exitCode(err) == notConnected {
				x.Why = "iscsid cannot close an old session; restart iscsid, so that it reconnects with the current secret"
			}
			return x, ctx.Err()
		}
	}
	// Use --no_wait, because iscsid keeps retrying a node that is down, and an iscsiadm that is
	// killed while it waits may leave the records locked.
	x.Why = probePortal(ctx, p.Address)
	login := append(nodeArgs(g.Target, p), "-l")
	if _, err := runTool(ctx, "iscsiadm", append(login, "--no_wait")...); err != nil && exitCode(err) != sessionExists ||
		x.Why != "" {
		if x.Why == "" {
			x.Why = describeLoginError(err)
		}
		return x, ctx.Err()
	}
	for began, asked := time.Now(), time.Now(); ; {
		s := sessions(g.Target)[p.Address]
		if s != nil && s.state == "LOGGED_IN" {
			x.Up, x.Why = true, ""
			return x, nil
		}
		// The login was rejected. Retry synchronously to get the reason. The retry may also
		// succeed, if the target has received the access record by now.
		if s == nil && time.Since(asked) > time.Second {
			if _, err := runTool(ctx, "iscsiadm", login...); err != nil && exitCode(err) != sessionExists {
				x.Why = describeLoginError(err)
			}
			asked = time.Now()
		}
		if time.Since(began) > loginTime || sleep(ctx, 100*time.Millisecond) != nil {
			if x.Why == "" {
				x.Why = "the login timed out"
			}
			return x, ctx.Err()
		}
	}
}

// formerPortals returns the portals for which this host still has a session or a record, but at
// which the cluster no longer offers the disk. This happens when a node's address changes or a
// replica moves to another node.
func formerPortals(g *api.DiskGrant) (out []string) {
	all := slices.Collect(maps.Keys(sessions(g.Target)))
	for at := range records(g.Target) {
		addr, port, _ := strings.Cut(at, ",")
		all = append(all, net.JoinHostPort(addr, port))
	}
	slices.Sort(all)
	for _, at := range slices.Compact(all) {
		if !slices.ContainsFunc(g.Portals, func(p api.DiskPortal) bool { return p.Address == at }) {
			out = append(out, at)
		}
	}
	return out
}

// logoutPortals logs out of former portals and deletes their records, because open-iscsi would
// otherwise retry them indefinitely.
func (h *Host) logoutPortals(ctx context.Context, g *api.DiskGrant, portals []string) error {
	for _, at := range portals {
		h.log("logging out of portal %s, which no longer serves %s", at, g.Volume)
		for _, what := range [][]string{{"-u"}, {"-o", "delete"}} {
			args := append([]string{"-m", "node", "-T", g.Target, "-p", at, "-I", iface}, what...)
			if _, err := runTool(ctx, "iscsiadm", args...); err != nil && exitCode(err) != noRecords {
				return fmt.Errorf("log out of the former portal %s of %s: %w", at, g.Volume, err)
			}
		}
	}
	return nil
}

// describeLoginError returns a description of a login error.
func describeLoginError(err error) string {
	if exitCode(err) == authFailed {
		return "the target rejected this host or its CHAP secret"
	}
	return strings.ReplaceAll(strings.TrimSpace(err.Error()), "\n", "; ")
}

// probePortal returns the reason why a TCP connection to address fails, or "" if it succeeds.
func probePortal(ctx context.Context, address string) string {
	c, err := (&net.Dialer{Timeout: dialTime}).DialContext(ctx, "tcp", address)
	if err == nil {
		_ = c.Close()
		return ""
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return "connection refused: no target is listening on this address"
	}
	return "no response: the node is down, or a firewall or network failure blocks the connection"
}

// logout closes the sessions with a target and deletes its open-iscsi records.
func (h *Host) logout(ctx context.Context, target string) error {
	if len(sessions(target)) > 0 && !listens(iscsidSocket) && !systemd.Booted() {
		return fmt.Errorf("log out of %s: iscsid is not running", target)
	}
	ctx, cancel := context.WithTimeout(ctx, logoutTime)
	defer cancel()
	if len(sessions(target)) > 0 || len(records(target)) > 0 {
		if _, err := runTool(ctx, "iscsiadm", "-m", "node", "-T", target, "-u"); exitCode(err) == notConnected {
			return fmt.Errorf("log out of %s: iscsid was restarted, and keeps the session until it has reconnected or "+
				"this host reboots", target)
		} else if err != nil && exitCode(err) != noRecords {
			return fmt.Errorf("log out of %s: %w", target, err)
		}
	}
	if len(records(target)) == 0 {
		return nil
	}
	if _, err := runTool(ctx, "iscsiadm", "-m", "node", "-T", target, "-o", "delete"); err != nil &&
		exitCode(err) != noRecords {
		return fmt.Errorf("delete the open-iscsi records of %s: %w", target, err)
	}
	return nil
}
