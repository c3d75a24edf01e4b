// Package reset implements "clusterd reset", which removes what Blockhouse has put on a machine so
// that the machine can create or join a cluster again. It reads only local files and the kernel's
// state, so it works without quorum and without a running daemon.
//
// Replicas are erased only by name. While any replica stays, the cluster state and the keys are moved
// aside, because they may be the only way to decrypt that replica (SAFETY §11.12).
package reset

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// Request describes a reset.
type Request struct {
	Config     config.Config
	ConfigFile string
	// OwnsHost is set if the node is the machine's installation, and not an additional node such as
	// that of a demo. Only then does the reset remove the machine's host token and records of disks.
	OwnsHost bool

	// Cluster is the name that the user has typed. A member requires the name of its cluster.
	Cluster string
	// Yes confirms the reset of a machine that is not a member.
	Yes bool
	// Erase lists the replicas to erase, by the name of their volume or by UUID.
	Erase []string
}

// hostTokenFile is where "clusteradm host token install" stores the token.
const hostTokenFile = "/etc/blockhouse/host.json"

// Run resets the machine, and reports to out what it has removed and kept. A refusal changes
// nothing. After an interruption, a repeated call completes the reset.
func Run(ctx context.Context, q Request, out io.Writer) error {
	found, err := volumeDirOf(&q.Config).list()
	if err != nil {
		return err
	}
	// A damaged identity must not prevent a reset, but the state is then never deleted.
	id, member, damaged := identity.Load(q.Config.DataDir)
	if _, isIO := errors.AsType[*fs.PathError](damaged); isIO {
		return damaged
	}
	if damaged != nil && !q.Yes {
		return refusal("clusterd reset --yes", "reset: the name of this node's cluster cannot be checked: %v", damaged)
	}
	if err := confirm(&q, id, member, found); err != nil {
		return err
	}
	doomed, unknown, err := found.selectNamed(q.Erase)
	if err != nil {
		return err
	}
	if err := errors.Join(checkMovable(q.Config.DataDir), checkUnused(ctx, &q.Config)); err != nil {
		return err
	}
	for _, name := range unknown {
		fmt.Fprintf(out, "warning: this machine has no replica of %q\n", name)
	}

	resume, err := stopDaemon(ctx, &q)
	if err != nil {
		return err
	}
	aside, err := resetStopped(ctx, &q, doomed, out)
	started, startErr := resume()
	if err := errors.Join(err, startErr); err != nil {
		return err
	}
	printNextSteps(out, id, started)
	if _, err := os.Stat(aside); err == nil && member && len(doomed) == 0 {
		fmt.Fprintf(out, "to undo the reset instead, stop clusterd, run the following command, and start clusterd:\n  %s\n",
			undoCommand(aside))
	}
	return nil
}

// resetStopped resets a node whose processes are stopped. It returns the directory to which it has moved the state,
// which may no longer exist.
func resetStopped(ctx context.Context, q *Request, doomed replicaList, out io.Writer) (aside string, err error) {
	// A service or a filesystem may have arrived between the first check and the stop.
	if err := checkUnused(ctx, &q.Config); err != nil {
		return "", err
	}
	if q.OwnsHost {
		if err := resetHost(ctx, out); err != nil {
			return "", err
		}
	}
	return resetFiles(&q.Config, doomed, out)
}

// refusal returns an error with the next step on a line of its own.
func refusal(next, format string, a ...any) error {
	return fmt.Errorf("%s\nnext: %s", fmt.Sprintf(format, a...), next)
}

// confirm returns an error unless the user has named the node's cluster, or has confirmed the reset
// of a machine that has none. The name of a cluster whose state was moved aside is a confirmation too.
func confirm(q *Request, id identity.Identity, member bool, found inventory) error {
	replicas, erase := "", ""
	if len(found.replicas) > 0 {
		replicas = "; the replicas of " + found.replicas.String() + " are kept unless you name them"
		erase = " [--erase VOLUME,...]"
	}
	switch {
	case member && q.Cluster == id.Cluster:
		return nil
	case member && q.Cluster != "":
		return refusal("check that you are on the right machine", "reset: node %s is a member of cluster %s, not of %q",
			id.Node, id.Cluster, q.Cluster)
	case member:
		return refusal("clusterd reset CLUSTER"+erase, "reset: node %s is a member of cluster %s, so you must type that name%s",
			id.Node, id.Cluster, replicas)
	case q.Cluster != "" && slices.Contains(clustersAside(q.Config.DataDir), q.Cluster), q.Yes:
		return nil
	}
	return refusal("clusterd reset --yes"+erase,
		"reset: this machine is not a member of any cluster, so removing its remaining files requires --yes%s", replicas)
}

// noCluster releases nothing, because a machine that starts over no longer contacts its cluster.
type noCluster struct{ hostdisk.Cluster }

func (noCluster) Detach(context.Context, string) error { return nil }

// resetHost removes the host token, and the records, units and settings of disks. The caller has checked
// that no disk is attached.
func resetHost(ctx context.Context, out io.Writer) error {
	host := hostdisk.Host{Warn: func(format string, a ...any) { fmt.Fprintf(out, "warning: "+format+"\n", a...) }}
	volumes, err := host.Volumes()
	for _, volume := range volumes {
		err = errors.Join(err, host.Detach(ctx, noCluster{}, volume, false))
	}
	if err = errors.Join(err, host.RemoveLeftovers(ctx)); err != nil {
		return fmt.Errorf("reset: remove the records of disks: %w", err)
	}
	if err := os.Remove(hostTokenFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reset: %w", err)
	}
	return nil
}

// resetFiles moves the state aside, erases the doomed replicas, and deletes the state that no replica may need.
// The state goes first, so that an interrupted reset never leaves a member without its replicas.
func resetFiles(cfg *config.Config, doomed replicaList, out io.Writer) (aside string, err error) {
	dir := volumeDirOf(cfg)
	found, err := dir.list()
	if err != nil {
		return "", err
	}
	aside, err = moveStateAside(cfg.DataDir, possibleReplicas(cfg, found.replicas))
	if err = errors.Join(err, clearRunDir(cfg.RunDir)); err != nil {
		return "", fmt.Errorf("reset: %w", err)
	}
	for _, r := range doomed {
		if err = r.erase(); err == nil {
			err = releaseState(cfg.DataDir, r.id)
		}
		if err != nil {
			return "", fmt.Errorf("reset: erase the replica of %s: %w", r, err)
		}
		if r.label.Store != "" {
			fmt.Fprintf(out, "kept the backing store %s, because Blockhouse did not create it\n", printable.Text(r.label.Store))
		}
	}
	if len(doomed) > 0 {
		fmt.Fprintf(out, "erased the replicas of %s\n", doomed)
	}

	if found, err = dir.list(); err != nil {
		return "", err
	}
	reason := found.whyStateStays()
	if err = deleteAside(cfg.DataDir, reason == ""); err == nil && reason == "" {
		err = dir.Forget()
	}
	if err != nil {
		return "", fmt.Errorf("reset: %w", err)
	}
	printKept(out, cfg, &found)
	return aside, nil
}
