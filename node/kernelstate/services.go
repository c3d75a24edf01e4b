package kernelstate

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/files/jobfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// VerifyNodeClean runs VerifyKernelClean for this node. It also looks for services that the node has run since
// the kernel booted (SAFETY §8), for volumes of shared groups and for jobs of "lock run", because
// other nodes may be about to take them over.
func VerifyNodeClean(cfg config.Config, boot string, names map[string]bool) (Proof, error) {
	return proveGone("/", cfg, boot, names)
}

func proveGone(root string, cfg config.Config, boot string, names map[string]bool) (Proof, error) {
	p, err := VerifyKernelClean(root, names)
	if err != nil {
		return p, err
	}
	found, err := statefile.Left(cfg.RunDir, boot)
	if err != nil {
		return Proof{}, fmt.Errorf("verify that no services are running: %w", err)
	}
	active, err := sharedVolumeUses(root, cfg.DataDir)
	if err != nil {
		return Proof{}, fmt.Errorf("verify that no shared logical volumes are active: %w", err)
	}
	jobs := jobfile.Path(cfg.RunDir)
	running, err := jobfile.AnyRunning(jobs)
	if err != nil {
		return Proof{}, fmt.Errorf("verify that no \"lock run\" jobs are running: %w", err)
	}
	if running {
		found = append(found, "a \"clusteradm lock run\" job is still running: "+advice.Shell("fuser -v %s", jobs)+
			" lists its processes")
	}
	tools, err := runningTools(cfg.RunDir)
	if err != nil {
		return Proof{}, fmt.Errorf("verify that no GFS2 tools are running: %w", err)
	}
	found = append(found, tools...)
	p.Checked = append(p.Checked, "services", "active shared logical volumes", "lock run jobs")
	p.Found = append(append(p.Found, found...), active...)
	slices.Sort(p.Found)
	return p, nil
}
