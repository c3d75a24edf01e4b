package allowance

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

const (
	// reportLimit is how long a request waits for the nodes to measure a new snapshot or deleted volume.
	reportLimit  = 15 * time.Second
	pollInterval = 100 * time.Millisecond
	// namedVolumes is the number of volumes that a refusal names.
	namedVolumes = 3
)

// account is the space of one tenant, in bytes.
type account struct {
	tenant             string
	quota, provisioned int64
	retained           status.Retained
}

// left returns the part of the quota that is free if the snapshots and deleted volumes occupy retained
// bytes. Whatever exceeds the allowance counts against the quota.
func (a account) left(retained int64) int64 {
	return max(0, a.quota-a.provisioned-max(0, retained-a.quota))
}

// Available returns how many more bytes a tenant may provision under a quota that is not 0.
func Available(p *status.NodeInput, tenant string, quota int64) int64 {
	a := account{quota: quota, provisioned: p.Storage.UsageOf(tenant).Bytes}
	return a.left(p.Retained()[tenant].Bytes)
}

// AdmitGrowth returns an error if the excess over the allowance leaves too little of the tenant's quota for
// more bytes of volumes. It leaves all other refusals to the state machine. The tenant may be empty.
// operation begins the message, as in "resize volume a".
func AdmitGrowth(ctx context.Context, deps *feature.Deps, tenant, operation string, more int64) error {
	return admit(ctx, deps, tenant, operation, false, growthObstacle(more))
}

// AdmitVolume is AdmitGrowth for a new volume, whose source may be nil. Hidden volumes do not count
// against a clone of one of them, because they remain for exactly that use. The space stays bounded,
// because a volume is hidden only with a snapshot, which a full allowance refuses.
func AdmitVolume(ctx context.Context, deps *feature.Deps, tenant, name string, size int64, source *storage.Source) error {
	restores := false
	if source != nil {
		from := deps.Storage().Volumes[source.Volume]
		restores = from != nil && from.IsHidden() && from.Owner == tenant
	}
	return admit(ctx, deps, tenant, "create volume "+name, restores, growthObstacle(size))
}

func growthObstacle(more int64) func(account, int64) string {
	return func(a account, retained int64) string {
		if left := a.left(retained); more > left && more <= a.left(0) {
			return fmt.Sprintf("tenant %s needs %s more, but only %s of its %s quota is left, because its snapshots and "+
				"deleted volumes exceed their allowance of the same size", a.tenant, status.Bytes(more), status.Bytes(left),
				status.Bytes(a.quota))
		}
		return ""
	}
}

// AdmitSnapshot returns an error if the allowance of the tenant is full. The arguments are those of
// AdmitGrowth.
func AdmitSnapshot(ctx context.Context, deps *feature.Deps, tenant, operation string) error {
	return admit(ctx, deps, tenant, operation, false, func(a account, retained int64) string {
		if retained < a.quota {
			return ""
		}
		return fmt.Sprintf("the snapshots and deleted volumes of tenant %s fill their allowance of %s", tenant, status.Bytes(a.quota))
	})
}

// admit returns an error if obstacle returns a cause. Unmeasured space counts with its upper bound, so
// admit waits for the reports of the nodes if they can change the result.
func admit(ctx context.Context, deps *feature.Deps, tenant, operation string, ignoreHidden bool,
	obstacle func(a account, retained int64) string) error {
	quota := quotaOf(deps, tenant)
	if quota == 0 {
		return nil
	}
	for end := deps.Clock.Now().Add(reportLimit); ; {
		p := deps.View(ctx)
		r := p.Retained()[tenant]
		if ignoreHidden {
			r = r.WithoutHidden()
		}
		a := account{tenant: tenant, quota: quota, provisioned: p.Storage.UsageOf(tenant).Bytes, retained: r}
		cause := obstacle(a, r.Bytes+r.Unmeasured)
		if cause == "" {
			return nil
		}
		if !r.Awaited || obstacle(a, r.Bytes) != "" || deps.Clock.Now() >= end || deps.Clock.Sleep(ctx, pollInterval) != nil {
			return a.refusal(operation + ": " + cause)
		}
	}
}

// refusal returns an error that names the largest parts of the retained space, which must not be empty.
func (a account) refusal(text string) error {
	next := advice.Run("tenant set %s --quota SIZE", a.tenant) + ", as an administrator"
	switch largest := a.retained.Volumes[0]; {
	case largest.State == storage.Deleted:
		next = "clusteradm volume list --deleted, as an administrator, who can erase them before they expire"
	case !largest.IsHidden() && largest.HasKeepingSnapshot(): // the tenant cannot free other space
		next = advice.Run("snapshot list %s", largest.Name) + ", and remove the snapshots that you no longer need"
	}
	return api.Errorf(api.CodeRefused, next, "%s: %s", text, largestParts(a.retained)).WithReason(api.ReasonQuota)
}

// largestParts describes the volumes that contribute most to r.
func largestParts(r status.Retained) string {
	var parts []string
	for i, v := range r.Volumes {
		if i == namedVolumes {
			parts = append(parts, fmt.Sprintf("and %d smaller ones", len(r.Volumes)-i))
			break
		}
		parts = append(parts, describe(v))
	}
	return strings.Join(parts, ", ")
}

func describe(v status.RetainedVolume) string {
	size := status.Bytes(v.Bytes + v.Unmeasured)
	if v.Unmeasured > 0 {
		size = "up to " + size
	}
	switch {
	case v.State == storage.Deleted:
		return size + " in deleted volume " + v.Name
	case v.IsHidden():
		return size + " in deleted volume " + v.DeletedName + " and its snapshots"
	}
	return size + " in the snapshots of " + v.Name
}
