package nas

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// health is the part of the server that watches the shares, Samba's files and the SMB clients.
type health struct {
	checks  shareChecks
	upgrade sambaUpgrade
	restore restoreGuard
}

// start prepares Samba's settings for single clients. The server calls it before it starts a daemon.
func (h *health) start(ctx context.Context, s *server) error {
	h.upgrade.running = sambaVersion()
	if err := os.MkdirAll(nasconf.ClientsDir, 0o755); err != nil {
		return err
	}
	if err := errors.Join(setClient(nasconf.CheckAddress, nasconf.CheckSettings()), h.restore.start(s)); err != nil {
		return err
	}
	s.background.Go(func() {
		<-ctx.Done()
		if errors.Is(context.Cause(ctx), errOlderData) {
			return // the clients stay unknown, because their connections may have timed out while the volume was down
		}
		if err := h.restore.finish(); err != nil {
			fmt.Fprintln(os.Stderr, "report the last SMB clients:", err)
		}
	})
	return nil
}

// poll updates the status, and restarts Samba after an upgrade. It never waits for a share.
func (h *health) poll(ctx context.Context, s *server) {
	s.status.Failure = ""
	if _, needed := s.config.Protocols(); needed && h.upgrade.restarted && len(s.status.Ports) == 0 {
		s.status.Failure = s.status.Error // the new smbd has not started, and NFS has no clients to protect
	}
	if h.upgrade.due(sambaVersion(), s.serves(nashost.PortSMB), func() error { return checkSambaInstalled(ctx) }) {
		if err := s.restartSamba(ctx); err != nil {
			fmt.Fprintln(os.Stderr, "restart Samba:", err)
		}
	}
	h.checks.poll(ctx, s)
	if err := h.restore.update(s.serves(nashost.PortSMB)); err != nil {
		fmt.Fprintln(os.Stderr, "record the SMB clients:", err)
	}
}

// setClient overrides the settings of all shares for a client's address, or for nasconf.AllClients.
func setClient(name, settings string) error {
	return nashost.Replace(filepath.Join(nasconf.ClientsDir, name), []byte(settings), 0o644)
}
