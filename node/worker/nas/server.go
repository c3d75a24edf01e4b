// Package nas is the file server of one NAS service. It runs under the service's supervisor, in its
// own network, mount and UTS namespaces. It starts nfsd, smbd and their helpers, applies each new
// configuration while they run, and reports its status (internal/nas/nashost).
package nas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

const (
	// pollInterval is how often the server looks for a new configuration and updates its status.
	pollInterval = 500 * time.Millisecond
	// retryInterval is the time after which a configuration that has failed is applied again.
	retryInterval = 10 * time.Second
)

type server struct {
	nashost.Settings
	daemons    daemons
	background sync.WaitGroup

	config     nasconf.Config
	configFile os.FileInfo // the file from which config was read
	appliedAt  time.Time
	status     nashost.Status

	owners    ownerGuard
	ownersErr error // why the last configuration was not admitted

	projects map[string]uint32 // the XFS project of each share
	bound    map[string]bool   // the directories on which a snapshot is mounted
	// userQuotas has the IDs that own files on the volume. It is nil if they are unknown.
	userQuotas map[uint32]quota

	access  accessState
	groups  groupResponder
	exports exportTable
	smb     samba
	health  health
	peers   []connection // the connections that are recorded on the volume
}

// Run is the main function of the file server. It returns when ctx is done, if the start fails, or if
// the data of the volume goes back in time.
func Run(ctx context.Context, in nashost.Instance) error {
	s := &server{projects: map[string]uint32{}, bound: map[string]bool{}}
	if err := in.Read(nashost.SettingsFile, &s.Settings); err != nil {
		return err
	}
	if err := s.isolate(in); err != nil {
		return err
	}
	if _, err := s.load(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer s.daemons.killAll()
	defer s.background.Wait()
	defer cancel(nil)
	generation := s.config.Generation
	s.background.Go(func() { watchGeneration(ctx, generation, cancel) })
	err := s.serve(ctx)
	if errors.Is(context.Cause(ctx), errOlderData) {
		return errOlderData
	}
	return err
}

// serve starts the daemons, and applies each new configuration until ctx is done.
func (s *server) serve(ctx context.Context) error {
	if err := s.start(ctx); ctx.Err() != nil {
		return nil // a stop that interrupts the start has not failed
	} else if err != nil {
		return err
	}
	s.background.Go(func() { s.access.scanner.run(ctx, nasconf.StateDir) })
	for {
		if err := errors.Join(s.limitShares(), manageReserve()); err != nil {
			fmt.Fprintln(os.Stderr, "keep space for the recovery state:", err)
		}
		s.health.poll(ctx, s)
		if err := s.report(ctx); err != nil {
			fmt.Fprintln(os.Stderr, "report the status:", err)
		}
		if !sleep(ctx, pollInterval) {
			return nil
		}
		if changed, err := s.load(); err != nil {
			s.setResult(err)
		} else if changed || s.status.Error != "" && time.Since(s.appliedAt) > retryInterval {
			s.setResult(errors.Join(s.applyFiles(ctx), s.applyNFS(ctx), s.applySMB(ctx)))
		}
	}
}

// start takes the address only when the exports are complete, because an NFS client treats a
// missing export as a permanent error. It does not wait for smbd first, whose clients retry.
func (s *server) start(ctx context.Context) error {
	if err := s.health.start(ctx, s); err != nil {
		return err
	}
	filesErr := s.applyFiles(ctx) // one share's fault must not keep the others down
	if err := s.applyNFS(ctx); err != nil {
		return err
	}
	if err := nashost.Connect(&s.Settings); err != nil {
		return err
	}
	previous := recordedConnections()
	s.background.Go(func() { s.recallClients(ctx, previous, nashost.PortNFS) })
	if err := s.awaitReclaims(ctx); err != nil {
		return err
	}
	smbErr := s.applySMB(ctx)
	if smbErr != nil && !s.serves(nashost.PortNFS) { // otherwise the service is only degraded
		return smbErr
	}
	s.background.Go(func() { s.recallClients(ctx, previous, nashost.PortSMB) })
	s.setResult(errors.Join(filesErr, smbErr))
	return nil
}

// load reads the configuration if its file has been replaced.
func (s *server) load() (changed bool, err error) {
	now, err := os.Stat(nashost.Inside.Path(nashost.ConfigFile))
	if err != nil || isUnchanged(s.configFile, now) {
		return false, err
	}
	var c nasconf.Config
	if err = nashost.Inside.Read(nashost.ConfigFile, &c); err == nil {
		err = c.Validate()
	}
	if err != nil {
		return false, fmt.Errorf("read the configuration: %w", err)
	}
	s.access.generation = c.Generation
	c.Generation = cmp.Or(s.config.Generation, c.Generation) // a later one describes the volume of the next start
	if c, err = s.admit(c); err != nil {
		return false, err
	}
	s.config, s.configFile = c, now
	return true, nil
}

// setResult records the outcome of applying the configuration.
func (s *server) setResult(err error) {
	s.status.Version, s.status.Error, s.appliedAt = s.config.Version, "", time.Now()
	if err := errors.Join(s.ownersErr, err); err != nil {
		s.status.Error = strings.ReplaceAll(err.Error(), "\n", "; ")
	}
}

func (s *server) serves(port uint16) bool { return slices.Contains(s.status.Ports, port) }

// report writes the status, even if a part of it cannot be measured.
func (s *server) report(ctx context.Context) error {
	s.status.Daemons = s.daemons.pids
	return errors.Join(limitLog(), s.pollAccess(), s.measureUsage(), s.findClients(ctx), nashost.Inside.Write(nashost.StatusFile, s.status))
}

// maxLog limits the output of the server and its daemons, which is appended to a file in /run.
const maxLog = 1 << 20

func limitLog() error {
	if info, err := os.Stderr.Stat(); err != nil || info.Size() < maxLog {
		return err
	}
	return os.Stderr.Truncate(0)
}

// sleep reports whether d has passed before ctx was done.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
