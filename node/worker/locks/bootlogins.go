package locks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// The targets refuse the initiator names of an evicted node until the node is admitted again. After
// a reboot, open-iscsi usually logs in before that, and it does not retry a refused login. So the
// node repeats those logins once in each new incarnation.

const (
	// loginsFile is the file in the run directory with the last incarnation whose logins are done.
	loginsFile = "boot-logins"
	// loginTime limits the attempts of one incarnation. The targets may learn of the admission after
	// the node does.
	loginTime = 3 * time.Minute
)

// repeatBootLogins makes the automatic logins to this cluster's targets after each readmission,
// until ctx is done.
func repeatBootLogins(ctx context.Context, w *worker, cfg config.Config, log *zap.Logger) {
	path := filepath.Join(cfg.RunDir, loginsFile)
	done, _ := os.ReadFile(path) // the file is missing after a boot
	for w.clock.Sleep(ctx, time.Second) == nil {
		s, lease := w.latest()
		incarnation := strconv.FormatUint(s.Incarnation, 10)
		if lease <= 0 || s.Incarnation <= 1 || incarnation == string(done) {
			continue
		}
		done = []byte(incarnation)
		err := logIn(ctx, w, cfg)
		if ctx.Err() != nil {
			return // the next worker process starts over
		}
		if err != nil {
			log.Warn("cannot repeat the automatic iSCSI logins of this node", zap.Error(err))
		}
		if err := os.WriteFile(path, done, 0o600); err != nil {
			log.Warn("cannot record that the automatic iSCSI logins were repeated", zap.Error(err))
		}
	}
}

// logIn makes the automatic logins concurrently, because a portal may be down.
func logIn(ctx context.Context, w *worker, cfg config.Config) error {
	logins := hostdisk.BootLogins("/")
	if len(logins) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, loginTime)
	defer cancel()
	retry := func(try func(context.Context) error) error {
		for {
			if err := try(ctx); err == nil || w.clock.Sleep(ctx, 2*time.Second) != nil {
				return err
			}
		}
	}
	c := api.Dial(cfg.Socket())
	defer c.Close()
	ours := map[string]bool{}
	if err := retry(func(ctx context.Context) error {
		targets, err := api.Call(ctx, c, api.RouteListTargets, api.None{})
		for _, t := range targets.Items {
			ours[iscsi.NormalizeName(t.IQN)] = true
		}
		return err
	}); err != nil {
		return fmt.Errorf("list the targets of the cluster: %w", err)
	}
	errs := make([]error, len(logins))
	var wg sync.WaitGroup
	for i, l := range logins {
		if ours[iscsi.NormalizeName(l.Target)] {
			wg.Go(func() { errs[i] = retry(l.Run) })
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}
