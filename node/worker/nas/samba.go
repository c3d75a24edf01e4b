package nas

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// samba is what the server knows about its smbd.
type samba struct {
	config   nasconf.Config // the configuration that smbd has
	text     string         // its smb.conf
	sessions []session
	listedAt time.Time
	prepared bool // the directories of smbd exist
}

// session is the connection of a user to a share, or a login that has no share yet.
type session struct {
	nashost.Client
	pid string
}

// applySMB updates Samba's configuration, and starts smbd when the first share needs it.
func (s *server) applySMB(ctx context.Context) error {
	ready := s.readyShares()
	legacy, namesErr := s.access.legacyShares(&ready) // also without SMB, while new shares are still empty
	if _, needed := ready.Protocols(); !needed && !s.serves(nashost.PortSMB) {
		return namesErr
	}
	text := ready.SambaConfWithLegacy(fmt.Sprintf("NAS-%X", s.Address.Addr().AsSlice()), legacy)
	err := errors.Join(nashost.Replace("/etc/samba/smbpasswd", []byte(s.config.SambaPasswd()+checkAccount()), 0o600),
		nashost.Replace("/etc/samba/smb.conf", []byte(text), 0o644))
	switch {
	case err != nil:
	case !s.serves(nashost.PortSMB):
		err = s.startSMB(ctx)
	case text != s.smb.text || s.smb.config.Version != s.config.Version:
		err = errors.Join(runTool(ctx, "smbcontrol", "all", "reload-config"), s.closeOutdated(ctx))
	}
	if err == nil {
		s.smb.config, s.smb.text = s.config, text
	}
	return errors.Join(err, namesErr)
}

func (s *server) startSMB(ctx context.Context) error {
	if err := require(nashost.Needs{SMB: true}); err != nil {
		return err
	}
	if !s.smb.prepared {
		// Each process of Samba creates a socket in msg.sock, which must work on a full or frozen volume.
		err := errors.Join(os.MkdirAll("/run/samba", 0o755), os.MkdirAll("/run/samba/sockets", 0o700),
			bind("/run/samba/sockets", nasconf.StateDir+"/samba/private/msg.sock"))
		if err != nil {
			return err
		}
		s.smb.prepared = true
	}
	if err := ensureServerSID(ctx); err != nil {
		return err
	}
	err := s.daemons.start(ctx, listens(nashost.PortSMB), "smbd", "--foreground", "--no-process-group", "--debug-stdout")
	if err == nil {
		s.status.Ports = append(s.status.Ports, nashost.PortSMB)
	}
	return err
}

// closeOutdated disconnects the clients whose rights have changed, because Samba determines rights only
// when a client connects.
func (s *server) closeOutdated(ctx context.Context) error {
	sessions, err := listSessions(ctx)
	ended := map[string]bool{}
	for _, x := range sessions {
		before, now := &s.smb.config, &s.config
		user := userWithID(before, x.User)
		switch {
		case ended[x.pid]: // smbcontrol fails for a process that has exited
		case loginOutdated(before, now, user):
			ended[x.pid] = true
			err = errors.Join(err, runTool(ctx, "smbcontrol", x.pid, "shutdown"))
		case connectionOutdated(before, now, user, x.Client):
			err = errors.Join(err, runTool(ctx, "smbcontrol", x.pid, "close-share", x.Share))
		}
	}
	return err
}

// guestName stands for guests in a list of clients. No user can have this name.
const guestName = "guest"

func userWithID(c *nasconf.Config, uid string) string {
	for _, u := range c.Users {
		if fmt.Sprint(u.UID) == uid {
			return u.Name
		}
	}
	return guestName
}

// loginOutdated reports whether a user has been removed, or has another password or other groups.
func loginOutdated(before, now *nasconf.Config, user string) bool {
	groups := func(c *nasconf.Config) []string { return slices.Sorted(slices.Values(c.Users[user].Groups)) }
	return before.Hashes[user] != now.Hashes[user] || !slices.Equal(groups(before), groups(now))
}

// connectionOutdated reports whether a client's connection to a share would now be refused, or would
// have other rights.
func connectionOutdated(before, now *nasconf.Config, user string, client nashost.Client) bool {
	if client.Share == "" || client.Share == "IPC$" {
		return false
	}
	if user == guestName {
		user = nasconf.GuestName
	}
	old, share := before.Shares[client.Share], now.Shares[client.Share]
	return !share.SMB || !inNetworks(client.Address, share.SMBNetworks) || share.SMBEncrypt && !old.SMBEncrypt ||
		now.Access(share, user) != before.Access(old, user) || share.SMBGroup() != old.SMBGroup() ||
		slices.Contains(now.AdminsOf(share), user) != slices.Contains(before.AdminsOf(old), user)
}

// inNetworks reports whether an address is in one of the networks. An empty list admits every address.
func inNetworks(address string, networks []string) bool {
	a, _ := netip.ParseAddr(address) // no network contains an invalid address
	return len(networks) == 0 || slices.ContainsFunc(networks, func(n string) bool { return netip.MustParsePrefix(n).Contains(a) })
}

// listSessions returns the sessions with numeric user IDs, because a removed user has no name.
func listSessions(ctx context.Context) (out []session, err error) {
	var status struct {
		Sessions map[string]struct {
			UID    int64
			Client string               `json:"remote_machine"`
			Server struct{ PID string } `json:"server_id"`
		}
		Tcons map[string]struct {
			Service, Machine string
			Session          string               `json:"session_id"`
			Server           struct{ PID string } `json:"server_id"`
		}
	}
	// The full status also lists the open files, and smbstatus crashes on some of their access masks.
	for _, part := range []string{"--shares", "--processes"} {
		text, err := output(ctx, "smbstatus", "--json", "--numeric", part)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(text, &status); err != nil {
			return nil, fmt.Errorf("read the output of smbstatus: %w", err)
		}
	}
	for _, t := range nasconf.Sorted(status.Tcons) {
		out = append(out, session{pid: t.Server.PID, Client: nashost.Client{Protocol: "smb", Address: t.Machine,
			Share: t.Service, User: fmt.Sprint(status.Sessions[t.Session].UID)}})
	}
	for _, t := range status.Tcons {
		delete(status.Sessions, t.Session)
	}
	for _, login := range nasconf.Sorted(status.Sessions) {
		out = append(out, session{pid: login.Server.PID, Client: nashost.Client{Protocol: "smb", Address: login.Client,
			User: fmt.Sprint(login.UID)}})
	}
	// The health check ends its own sessions at once.
	return slices.DeleteFunc(out, func(x session) bool { return x.Address == nasconf.CheckAddress }), nil
}
