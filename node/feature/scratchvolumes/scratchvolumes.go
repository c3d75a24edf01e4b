// Package scratchvolumes creates and deletes the scratch volumes of "cluster check" and "volume drill"
// (see node/core/scratch).
package scratchvolumes

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

type scratchVolumes struct {
	feature.Deps
	creator *volumes.Creator
	// creating serializes creations, so that each one counts the space of the others.
	creating volumes.Mutex
	// deleting serializes the steps of deletions.
	deleting volumes.Mutex

	mu      sync.Mutex
	renewed map[string]env.Boot // by UUID
}

// New returns the feature.
func New(deps feature.Deps, creator *volumes.Creator) feature.Feature {
	f := &scratchVolumes{Deps: deps, creator: creator, renewed: map[string]env.Boot{}}
	return feature.Feature{
		Routes: func(mux *httpapi.Router) {
			httpapi.Change(mux, api.RouteCreateScratch, f.create)
			httpapi.Change(mux, api.RouteRenewScratch, f.renew)
			httpapi.Change(mux, api.RouteDeleteScratch, f.delete)
		},
		LeaderTasks: []leader.Task{f.InfrequentTask("delete expired scratch volumes", f.sweep)},
		Problems:    drillAdvice,
	}
}

func notFound(uuid string) error {
	return api.Errorf(api.CodeNotFound, "clusteradm volume list", "scratch volume %q not found", uuid)
}

func (f *scratchVolumes) renew(_ context.Context, _ api.Principal, q api.ByID) (api.Done, error) {
	if !scratch.Is(f.Storage().Volumes[q.ID]) {
		return api.Done{}, notFound(q.ID)
	}
	f.touch(q.ID)
	return api.Done{APIVersion: api.Version, Index: f.Cluster().Index()}, nil
}

// touch begins a new lifetime of a scratch volume.
func (f *scratchVolumes) touch(uuid string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.renewed[uuid] = f.Clock.Now()
}

// drillAdvice names the volumes of drills, so that none is forgotten.
func drillAdvice(p status.View) (out []api.Problem) {
	for _, v := range p.Storage.Volumes {
		if id, ok := scratch.OfVolume(v); ok && id.Purpose == api.ScratchDrill && v.Labels[api.LabelScratch] != scratch.Deleting {
			out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemVolumeDrill, Kind: "volume", Name: v.Name,
				What:    "volume " + v.Name + " belongs to a drill",
				Cause:   "the drill is running, or has not been verified",
				Action:  "verify the drill on the machine that ran it, or discard it with --discard",
				Command: advice.Run("volume drill %s --verify", v.Name)})
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return strings.Compare(a.Name, b.Name) })
	return out
}
