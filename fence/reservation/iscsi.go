package reservation

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// nexus is the initiator.Config.Path of the agent's own sessions. If the agent used the same path
// as an application on this node, its login would terminate the application's session (RFC 7143
// §6.3.5).
const nexus = 0xF5

// check validates the name of a disk without accessing the disk.
func (a *Agent) check(name string, params map[string]string) error {
	if strings.HasPrefix(name, "iscsi://") {
		_, _, err := a.login(name, params)
		return err
	}
	if !strings.HasPrefix(name, "/dev/") {
		return fmt.Errorf("invalid device %s: must be a path under /dev or iscsi://HOST/IQN/LUN", name)
	}
	return nil
}

func (a *Agent) open(ctx context.Context, name string, params map[string]string) (*disk, error) {
	if err := a.check(name, params); err != nil {
		return nil, err
	}
	if !strings.HasPrefix(name, "iscsi://") {
		return openKernel(name)
	}
	u, cfg, err := a.login(name, params)
	if err != nil {
		return nil, err
	}
	s, err := initiator.Login(ctx, u.Portal.String(), u.Target, cfg)
	if err != nil {
		return nil, err
	}
	d := &disk{name: name, paths: []path{session{s, u.LUN}}}
	// Applications on this node that write through their own sessions use another nexus. Register
	// that nexus only if it is not registered yet, because the login terminates their current
	// session.
	own := scsi.TransportID{Name: iscsi.NormalizeName(a.cfg.Initiator),
		ISID: initiator.FixedISID(a.cfg.Initiator, u.Target, 0), HasISID: true}
	d.others = func(ctx context.Context, register func(path) error) error {
		b, err := d.readIn(ctx, scsi.SAReadFullStatus)
		if err != nil {
			return err
		}
		if _, l, err := scsi.ParseReadFullStatus(b); err != nil ||
			slices.ContainsFunc(l, func(r scsi.PRFullStatus) bool { return r.ID == own }) {
			return err
		}
		cfg.Path = 0
		s, err := initiator.Login(ctx, u.Portal.String(), u.Target, cfg)
		if err != nil {
			return err
		}
		return errors.Join(register(session{s, u.LUN}), s.Close())
	}
	return d, nil
}

// refuseKernelDisk returns an error if name is the URL of a disk that this node's kernel has attached. The agent
// would register only its own sessions, and the reservation would fail every write of the kernel.
func refuseKernelDisk(sys, name string) error {
	u, err := initiator.ParseURL(name)
	if err != nil {
		return nil //nolint:nilerr // the name is a device path
	}
	sessions, _ := filepath.Glob(filepath.Join(sys, "class/iscsi_session/session*")) // the patterns are valid
	for _, s := range sessions {
		target, _ := os.ReadFile(filepath.Join(s, "targetname")) // the session may have ended
		disks, _ := filepath.Glob(filepath.Join(s, fmt.Sprintf("device/target*/*:%d/block/*", u.LUN)))
		if len(disks) > 0 && iscsi.NormalizeName(strings.TrimSpace(string(target))) == iscsi.NormalizeName(u.Target) {
			return fmt.Errorf("the kernel has this disk as /dev/%s, and a reservation through the URL would fail its writes: "+
				"list the disk by its path in /dev/disk/by-id", filepath.Base(disks[0]))
		}
	}
	return nil
}

// login returns the parsed URL and the initiator configuration for logging in to it.
func (a *Agent) login(name string, params map[string]string) (*initiator.URL, initiator.Config, error) {
	cfg := initiator.Config{InitiatorName: a.cfg.Initiator, Path: nexus}
	u, err := initiator.ParseURL(name)
	switch {
	case err != nil:
		return nil, cfg, err
	case u.CHAP != nil:
		return nil, cfg, errors.New("a password in a URL is visible to all users: set the username option, " +
			"and read the password option from a file")
	case a.cfg.Initiator == "":
		return nil, cfg, fmt.Errorf("node %s has no initiator name: give it the host role, "+
			"or set iscsi.initiator_name in its configuration", a.cfg.Node)
	}
	if params["username"] != "" {
		cfg.CHAP = &iscsi.CHAPCredentials{User: params["username"], Secret: []byte(params["password"])}
	}
	return u, cfg, nil
}

type session struct {
	*initiator.Session
	lun scsi.LUN
}

func (s session) exec(ctx context.Context, c *scsi.CDB, out, in []byte) (int, error) {
	dir := scsi.DirOut
	if in != nil {
		dir = scsi.DirIn
	}
	r, err := s.Exec(ctx, s.lun, c.Bytes(), dir, out, in)
	if err == nil {
		err = r.Err()
	}
	return r.N, err
}

func (s session) close() error { return s.Close() }
