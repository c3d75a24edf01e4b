// Command clusterd is the daemon that runs on each node. Without a subcommand it runs the control
// process. The workers use the same binary:
//
//	clusterd --config FILE                     control: membership, fencing, API
//	clusterd worker storage --config FILE      iSCSI target and local replicas
//	clusterd worker locks --config FILE        lock manager
//	clusterd worker dlm-keeper RUN_DIR         keeps the kernel dlm open for the locks worker
//	clusterd worker services --config FILE     services that are placed on the node
//	clusterd worker web                        web console
//	clusterd worker hold DIR INCARNATION       supervisor of one service
//	clusterd worker nas DIR                    file server of one NAS service
//	clusterd worker finish-stop --config FILE  completes a stop unless a start follows
//	clusterd worker filesystem-step FILE       formats, mounts, grows or unmounts a filesystem
//	clusterd worker force-unmount MAJOR:MINOR  unmounts a filesystem that is out of service
//	clusterd worker backup-step RUN_DIR        writes, reads or removes backups of volumes
//	clusterd --arbiter --config FILE           not a node: breaks the tie between two nodes
//	clusterd reset [CLUSTER]                   removes the cluster from this machine
//
// The control process starts the workers and adopts running ones, so they need not be started
// separately. SIGTERM stops the node. SIGHUP stops only the control process, for a restart or an
// upgrade that does not affect I/O.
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
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/logging"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/node/control"
	"github.com/blockhouse-san/blockhouse/node/feature/claims"
	"github.com/blockhouse-san/blockhouse/node/feature/clustercheck"
	"github.com/blockhouse-san/blockhouse/node/feature/filesystems"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
	"github.com/blockhouse-san/blockhouse/node/feature/volumegroups"
	"github.com/blockhouse-san/blockhouse/node/worker/locks"
	"github.com/blockhouse-san/blockhouse/node/worker/nas"
	"github.com/blockhouse-san/blockhouse/node/worker/services"
	"github.com/blockhouse-san/blockhouse/node/worker/storage"
	"github.com/blockhouse-san/blockhouse/node/worker/web"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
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
		Use: "clusterd", Short: "Run the daemon of a Blockhouse node", Version: version.String(),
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
				log.Info("the configuration file is a cluster.conf, from which only the node name and lease "+
					"duration are read; to apply the rest, run "+advice.Run("config import %s", file)+" on a cluster member",
					zap.String("node", cfg.Name), zap.Duration("lease", cfg.Times().TTL))
			}
			ctx, stop := untilSignal()
			defer stop()
			defer notify(log, daemon.SdNotifyStopping)
			if arbitrate {
				return arbiter.Run(ctx, filepath.Join(cfg.DataDir, "arbiter"), cfg.Listen.Arbiter, log,
					func() { notify(log, daemon.SdNotifyReady) }, func() { notify(log, daemon.SdNotifyWatchdog) })
			}
			return control.Run(ctx, cfg, file, log, control.Options{
				Ready: func() { notify(log, daemon.SdNotifyReady) },
				// Alive is called more often than WatchdogSec requires. Without systemd it has no
				// effect.
				Alive: func() { notify(log, daemon.SdNotifyWatchdog) },
				// Allow the rest of the shutdown as much time as the unit's TimeoutStopSec.
				Stopping: func() { notify(log, daemon.SdNotifyWatchdog+"\nEXTEND_TIMEOUT_USEC=30000000") },
			})
		},
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageError{err} })
	cmd.PersistentFlags().StringVar(&file, "config", defaultConfig,
		"path of the configuration file (TOML, or a cman cluster.conf)")
	cmd.Flags().BoolVar(&printDefault, "print-default-config", false,
		"print a commented configuration file with all default values and exit")
	cmd.Flags().BoolVar(&witness, "witness", false,
		"run as a witness, which only votes (same as roles.witness in the configuration file)")
	cmd.Flags().BoolVar(&arbitrate, "arbiter", false,
		"run as the arbiter of a two-node cluster instead of as a node (listens on listen.arbiter; "+
			"the token is in data_dir/arbiter/token)")
	cmd.MarkFlagsMutuallyExclusive("arbiter", "witness")
	worker := &cobra.Command{Use: "worker", Short: "Run a worker process (clusterd starts its workers automatically)"}
	worker.AddCommand(
		&cobra.Command{
			Use:   "storage",
			Short: "Run the iSCSI target and the local replicas",
			Args:  cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error {
				return work(file, storage.Run)
			},
		},
		&cobra.Command{
			Use:   "locks",
			Short: "Run the distributed lock manager",
			Args:  cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error {
				return work(file, locks.Run)
			},
		},
		&cobra.Command{
			Use:   "services",
			Short: "Run the HA services that are placed on this node",
			Args:  cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error {
				return work(file, services.Run)
			},
		},
		&cobra.Command{
			Use:   "web",
			Short: "Serve the web console, without privileges and without the cluster's keys",
			Args:  cobra.NoArgs,
			RunE:  func(*cobra.Command, []string) error { return web.Run(os.Stdin) },
		},
		&cobra.Command{
			Use:   control.FinishStopWorker,
			Short: "Complete a node stop that was deferred for lock run jobs, unless clusterd starts again",
			Args:  cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error {
				return work(file, control.FinishStop)
			},
		},
		&cobra.Command{
			Use:   "hold DIR INCARNATION",
			Short: "Supervise the processes of one service, and kill them when the node's lease expires",
			Args:  cobra.ExactArgs(2),
			RunE: func(_ *cobra.Command, args []string) error {
				inc, err := strconv.ParseUint(args[1], 10, 64)
				if err != nil {
					return usageError{err}
				}
				return supervisor.Run(context.Background(), args[0], inc)
			},
		},
		&cobra.Command{
			Use:   "nas DIR",
			Short: "Run the NFS and SMB servers of one NAS service",
			Args:  cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error {
				ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
				defer stop()
				return nas.Run(ctx, nashost.Instance(args[0]))
			},
		},
		&cobra.Command{
			Use:   filesystems.StepWorker + " FILE",
			Short: "Format, mount, grow or unmount a managed filesystem on this node",
			Args:  cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error {
				ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
				defer stop()
				return filesystems.RunStep(ctx, args[0])
			},
		},
		&cobra.Command{
			Use:   volumegroups.MountWorker,
			Short: "Activate and mount the GFS2 filesystems of /etc/fstab, and retry until each is mounted",
			Args:  cobra.NoArgs,
			RunE:  func(*cobra.Command, []string) error { return work(file, volumegroups.MountFstab) },
		},
		&cobra.Command{
			Use:   volumegroups.DeactivateWorker,
			Short: "Deactivate the unused logical volumes of shared volume groups during a shutdown",
			Args:  cobra.NoArgs,
			RunE:  func(*cobra.Command, []string) error { return work(file, volumegroups.Deactivate) },
		},
		&cobra.Command{
			Use:   claims.UnmountWorker + " MAJOR:MINOR [CRASHED_NODE_ID...]",
			Short: "Unmount a filesystem that is out of service, and kill the processes that use it",
			Args:  cobra.MinimumNArgs(1),
			RunE:  func(_ *cobra.Command, args []string) error { return claims.ForceUnmount(args[0], args[1:], os.Stdout) },
		},
		&cobra.Command{
			Use:   volumebackup.StepWorker + " RUN_DIR",
			Short: "Write, read or remove backups of volumes",
			Args:  cobra.ExactArgs(1),
			RunE:  func(_ *cobra.Command, args []string) error { return volumebackup.RunStep(args[0], os.Stdin, os.Stdout) },
		},
		&cobra.Command{
			Use:   clustercheck.DiskWorker + " VOLUME_DIR DATA_DIR",
			Short: "Measure the data disk for \"clusteradm cluster check\"",
			Args:  cobra.ExactArgs(2),
			RunE: func(_ *cobra.Command, args []string) error {
				return clustercheck.MeasureDisk(volumedir.Dir{Path: args[0], DataDir: args[1]}, os.Stdout)
			},
		},
		&cobra.Command{
			Use:   "dlm-keeper RUN_DIR",
			Short: "Keep the kernel DLM devices open while the locks worker restarts",
			Args:  cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error {
				// Only the locks worker may stop the keeper, because without the keeper the kernel
				// stops every lockspace permanently.
				signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
				return kctl.Keep(context.Background(), args[0])
			},
		},
	)
	cmd.AddCommand(worker, resetCommand(&file))
	return cmd
}

func load(file string, witness bool) (config.Config, *zap.Logger, error) {
	cfg, err := config.Load(file)
	if err != nil {
		return cfg, nil, fmt.Errorf("%w\nnext: run clusterd --print-default-config to list all configuration keys", err)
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

// untilSignal returns a context that is canceled by a signal. For SIGHUP the cause is
// control.ErrRestart.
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

// work runs a worker until the control process or a signal stops it. SIGTERM drains the worker,
// because it comes from an administrator who wants the worker stopped. The control process sends no
// signal when it exits itself.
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
		log.Warn("cannot notify systemd", zap.String("state", state), zap.Error(err))
	}
}
