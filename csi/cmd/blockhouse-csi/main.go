// Command blockhouse-csi is the CSI driver that provides Blockhouse volumes to Kubernetes. See
// docs/manual/kubernetes.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/csi/internal/controller"
	"github.com/blockhouse-san/blockhouse/csi/internal/node"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/logging"
	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := rootCommand().ExecuteContext(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "blockhouse-csi:", plugin.Status(err).Message())
		os.Exit(1)
	}
}

// options are the flags that both commands have.
type options struct{ endpoint, logLevel string }

func rootCommand() *cobra.Command {
	var o options
	c := &cobra.Command{Use: "blockhouse-csi", Short: "Provide Blockhouse volumes to Kubernetes", Version: version.Version,
		SilenceErrors: true, SilenceUsage: true, CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true}}
	c.PersistentFlags().StringVar(&o.endpoint, "endpoint", "unix:///csi/csi.sock", "listen on this Unix `socket`")
	c.PersistentFlags().StringVar(&o.logLevel, "log-level", "info", "log messages from this `level` up: info, warn or error")
	c.AddCommand(controllerCommand(&o), nodeCommand(&o), accessCommand())
	return c
}

func (o *options) open() (*zap.Logger, net.Listener, error) {
	log, err := logging.New(o.logLevel, "json")
	if err != nil {
		return nil, nil, err
	}
	l, err := plugin.Listen(o.endpoint)
	return log, l, err
}

func controllerCommand(o *options) *cobra.Command {
	c := &cobra.Command{Use: "controller", Short: "Create, attach and delete the volumes of a tenant", Args: cobra.NoArgs}
	file := c.Flags().String("token", "/etc/blockhouse-csi/token", "read the tenant's token from this `file`")
	retention := c.Flags().Duration("host-retention", 6*time.Hour,
		"remove the host record of a node that has had no volume for this long; 0 keeps the records")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if *retention != 0 && *retention < time.Second {
			return fmt.Errorf("invalid --host-retention %v: must be 0, or at least 1s", *retention)
		}
		log, l, err := o.open()
		if err != nil {
			return err
		}
		s, err := controller.New(*file, *retention, log)
		if err != nil {
			return err
		}
		return s.Serve(c.Context(), l)
	}
	return c
}

func nodeCommand(o *options) *cobra.Command {
	var config node.Config
	c := &cobra.Command{Use: "node", Short: "Mount volumes on this Kubernetes node", Args: cobra.NoArgs}
	f := c.Flags()
	f.StringVar(&config.Name, "name", "", "identify the node by this `name`, which is its name in Kubernetes")
	f.StringVar(&config.StateDir, "state-dir", "/var/lib/blockhouse-csi", "keep the node's key in this `directory` of the host")
	f.Func("max-volumes", "let the scheduler assign at most this `number` of volumes (default no limit)",
		func(text string) (err error) {
			config.MaxVolumes, err = quantity.Integer(text, math.MinInt64, math.MaxInt64)
			return err
		})
	f.DurationVar(&config.TrimInterval, "trim-interval", 24*time.Hour, "trim each filesystem this often; 0 turns trimming off")
	root := f.String("host-root", "/host", "find the host's root filesystem in this `directory`")
	c.RunE = func(c *cobra.Command, _ []string) error {
		switch {
		case config.Name == "":
			return errors.New("--name is missing: give the name of this node in Kubernetes")
		case config.MaxVolumes < 0:
			return fmt.Errorf("invalid --max-volumes %d: must not be negative", config.MaxVolumes)
		case config.TrimInterval != 0 && config.TrimInterval < time.Second:
			return fmt.Errorf("invalid --trim-interval %v: must be 0, or at least 1s", config.TrimInterval)
		case !filepath.IsAbs(config.StateDir):
			return fmt.Errorf("invalid --state-dir %q: must be an absolute path", config.StateDir)
		}
		log, l, err := o.open()
		if err != nil {
			return err
		}
		// The host's own tools must be used, because iscsiadm has to match the version of iscsid.
		if err := errors.Join(syscall.Chroot(*root), os.Chdir("/")); err != nil {
			return fmt.Errorf("enter %s: %w; the container must be privileged and mount the host's root there", *root, err)
		}
		// systemctl and udevadm do nothing if they detect a chroot.
		if err := os.Setenv("SYSTEMD_IGNORE_CHROOT", "1"); err != nil {
			return err
		}
		s, err := node.New(c.Context(), config, log)
		if err != nil {
			return err
		}
		return s.Serve(c.Context(), l)
	}
	return c
}

func accessCommand() *cobra.Command {
	return &cobra.Command{Use: node.AccessCommand + " ACTION DIRECTORY DEVICE", Hidden: true, Args: cobra.ExactArgs(3),
		Short: "Access a filesystem on behalf of the node plugin",
		RunE:  func(c *cobra.Command, a []string) error { return node.Access(c.OutOrStdout(), a[0], a[1], a[2]) }}
}
