// Command clusterd is the daemon of a node. Without a verb it is control; its
// workers are the same program:
//
//	clusterd --config FILE                    control: membership, fencing, API
//	clusterd worker storage --config FILE     target and local copies
//	clusterd worker locks --config FILE       locks
//	clusterd worker dlm-keeper RUN_DIR        holds the kernel's lock manager for it
//	clusterd worker services --config FILE    services that are placed on the node
//	clusterd worker hold DIR INCARNATION      what one of them runs
//	clusterd worker finish-stop --config FILE completes a stop unless a start follows
//	clusterd --arbiter --config FILE          no node: decides between two that are
//
// Control starts the workers and adopts running ones; nobody else needs to. SIGTERM
// stops the node; SIGHUP ends control alone, for a restart or an upgrade that no I/O
// notices.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/kctl"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/internal/logging"
	"github.com/blockhouse-san/blockhouse/internal/textfile"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/node/control"
	"github.com/blockhouse-san/blockhouse/node/locks"
	"github.com/blockhouse-san/blockhouse/node/runner"
	"github.com/blockhouse-san/blockhouse/node/storage"
	"github.com/blockhouse-san/blockhouse/service/hold"
)

func main() {
	if err := root().Execute(); err != nil {
		fmt.Fprintln(os.Stderr, "clusterd:", err)
		var ue usageError
		if errors.As(err, &ue) {
			os.Exit(2)
		}
		os.Exit(1)
	}
}

type usageError struct{ error }

const defaultConfig = "/etc/blockhouse/clusterd.toml"

func root() *cobra.Command {
	var file string
	var printDefault, witness, arbitrate bool
	cmd := &cobra.Command{
		Use: "clusterd", Short: "the daemon of a Blockhouse node", Version: version.String(),
		Args: cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(*cobra.Command, []string) error {
			if printDefault {
				return config.Print(os.Stdout, config.Default())
			}
			cfg, log, err := load(file, witness)
			if err != nil {
				return err
			}
			if b, err := textfile.ReadFile(file, textfile.MaxConfig); err == nil && config.IsClusterConf(b) {
				log.Info("the configuration is a cluster.conf: only this node's name and lease are taken from it; for the rest run clusteradm config import "+file+" on a member",
					zap.String("node", cfg.Name), zap.Duration("lease", cfg.Times().TTL))
			}
			ctx, stop := untilSignal()
			defer stop()
			defer notify(log, daemon.SdNotifyStopping)
			if arbitrate {
				return arbiter.Run(ctx, filepath.Join(cfg.DataDir, "arbiter"), cfg.Listen.Arbiter, log,
					func() { notify(log, daemon.SdNotifyReady) }, func() { notify(log, daemon.SdNotifyWatchdog) })
			}
			return control.Run(ctx, cfg, file, log, control.Tell{
				Ready: func() { notify(log, daemon.SdNotifyReady) },
				// More often than WatchdogSec asks; without systemd it goes nowhere.
				Alive: func() { notify(log, daemon.SdNotifyWatchdog) },
				// The rest of the shutdown gets as much time as the unit's TimeoutStopSec gives it.
				Stopping: func() { notify(log, daemon.SdNotifyWatchdog+"\nEXTEND_TIMEOUT_USEC=30000000") },
			})
		},
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageError{err} })
	cmd.PersistentFlags().StringVar(&file, "config", defaultConfig, "configuration file (TOML), or a cluster.conf of cman")
	cmd.Flags().BoolVar(&printDefault, "print-default-config", false, "print a commented configuration with every default, and end")
	cmd.Flags().BoolVar(&witness, "witness", false, "this node has a vote and nothing else (as roles.witness in the file)")
	cmd.Flags().BoolVar(&arbitrate, "arbiter", false, "be no node but the arbiter of a cluster of two (listen.arbiter; its token is in data_dir/arbiter/token)")
	cmd.MarkFlagsMutuallyExclusive("arbiter", "witness")
	worker := &cobra.Command{Use: "worker", Short: "the worker processes; control starts them"}
	worker.AddCommand(
		&cobra.Command{Use: "storage", Short: "target and local copies", Args: cobra.NoArgs, RunE: func(*cobra.Command, []string) error {
			return work(file, storage.Run)
		}},
		&cobra.Command{Use: "locks", Short: "locks", Args: cobra.NoArgs, RunE: func(*cobra.Command, []string) error {
			return work(file, locks.Run)
		}},
		&cobra.Command{Use: "services", Short: "services that are placed on the node", Args: cobra.NoArgs, RunE: func(*cobra.Command, []string) error {
			return work(file, runner.Run)
		}},
		&cobra.Command{Use: control.FinishStopWorker, Short: "completes a stop that jobs of lock run have delayed, unless clusterd starts again", Args: cobra.NoArgs, RunE: func(*cobra.Command, []string) error {
			return work(file, control.FinishStop)
		}},
		&cobra.Command{Use: "hold DIR INCARNATION", Short: "holds what one service runs, and ends it with the node's lease", Args: cobra.ExactArgs(2), RunE: func(_ *cobra.Command, args []string) error {
			inc, err := strconv.ParseUint(args[1], 10, 64)
			if err != nil {
				return usageError{err}
			}
			return hold.Run(context.Background(), args[0], inc)
		}},
		&cobra.Command{Use: "dlm-keeper RUN_DIR", Short: "holds the kernel's lock manager while the locks worker is replaced", Args: cobra.ExactArgs(1), RunE: func(_ *cobra.Command, args []string) error {
			// Nobody but its worker ends it: without it the kernel stops every lockspace for good.
			signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
			return kctl.Keep(context.Background(), args[0])
		}},
	)
	cmd.AddCommand(worker)
	return cmd
}

func load(file string, witness bool) (config.Config, *zap.Logger, error) {
	cfg, err := config.Load(file)
	if err != nil {
		return cfg, nil, fmt.Errorf("%w\nnext: clusterd --print-default-config shows every key", err)
	}
	if witness {
		cfg.Roles = config.Roles{Voter: true, Witness: true}
		if err := cfg.Validate(); err != nil {
			return cfg, nil, err
		}
	}
	log, err := logging.New(cfg.Log.Level, cfg.Log.Format)
	return cfg, log, err
}

// untilSignal is a context that a signal ends; SIGHUP with the cause that control
// restarts.
func untilSignal() (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.Background())
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	go func() {
		select {
		case s := <-c:
			if s == syscall.SIGHUP {
				cancel(control.ErrRestart)
			} else {
				cancel(context.Canceled)
			}
		case <-ctx.Done():
		}
	}()
	return ctx, func() { signal.Stop(c); cancel(context.Canceled) }
}

// work runs a worker until control or a signal ends it. SIGTERM drains: it is
// what an administrator sends who means it; control's own end sends nothing.
func work(file string, run func(context.Context, config.Config, *zap.Logger) error) error {
	cfg, log, err := load(file, false)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	return run(ctx, cfg, log)
}

func notify(log *zap.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Warn("cannot tell systemd", zap.String("state", state), zap.Error(err))
	}
}
