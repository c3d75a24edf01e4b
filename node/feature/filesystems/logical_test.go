package filesystems

import (
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// newLogicalScene is like newScene for a filesystem on a logical volume, which n1 has formatted and mounted.
func newLogicalScene(t *testing.T) *scene {
	s := newScene(t)
	clear(s.storage.Volumes)
	s.r.Logical = &logicalVolume{Name: "vg0/data"}
	s.expect(stepFormat, "", "")
	s.reports["n1"] = nodeReport{s.r.ID: {DeviceSize: 100, Size: 100, Journals: 2}}
	s.expect(stepMount, stepMount, "")
	s.reportNow("n1", hostReport{DeviceSize: 100, Mounted: true})
	return s
}

// reportNow sets the report of a node that has seen the last request.
func (s *scene) reportNow(node string, h hostReport) {
	h.Request = s.r.Request
	s.reports[node] = nodeReport{s.r.ID: h}
}

// A host that has reported no device may have activated the volume just before it grew.
func TestALogicalVolumeGrowsOnEveryHostFirst(t *testing.T) {
	s := newLogicalScene(t)
	s.reportNow("n2", hostReport{})
	s.reportNow("n1", hostReport{DeviceSize: 200, Mounted: true}) // lvextend
	s.expect("", stepMount, "")
	s.reportNow("n2", hostReport{DeviceSize: 100, Mounted: true})
	s.expect("", stepRescan, "")
	if x := s.r.describe("shared", s.cluster); x.State != api.FilesystemGrowing || x.LogicalVolume != "vg0/data" || x.VolumeSize != 200 {
		t.Errorf("%+v", x)
	}
	s.reportNow("n2", hostReport{DeviceSize: 200, Mounted: true})
	s.expect(stepExtend, "", "")
}

func TestAnInactiveOrFencedHostDoesNotDelayTheGrowth(t *testing.T) {
	s := newLogicalScene(t)
	s.r.addHost("n3")
	s.r.Journals, s.r.Format.Journals = 3, 3
	s.members.Members["n3"].Status = members.Evicted
	s.reportNow("n1", hostReport{DeviceSize: 200, Mounted: true})
	s.r.advance(s.cluster)
	s.reportNow("n2", hostReport{})
	s.expect("", stepMount, "")
	s.members.Members["n3"].Status = members.Fenced
	s.expect(stepExtend, stepMount, "")
}

func TestAFormerHostLeavesOnceItHasDeactivatedTheVolume(t *testing.T) {
	s := newLogicalScene(t)
	s.reportNow("n2", hostReport{DeviceSize: 100, Mounted: true})
	s.r.advance(s.cluster)
	s.r.Request++
	s.r.removeHost("n2")
	clear(s.reports) // a new leader
	s.expect(stepMount, stepRelease, "")
	s.reportNow("n2", hostReport{})
	s.expect(stepMount, "", "")
	if len(s.r.Leaving) > 0 || !slices.Equal(s.r.Logical.Users, []string{"n1"}) {
		t.Errorf("the former hosts are %v, and the users %v", s.r.Leaving, s.r.Logical.Users)
	}

	// A host that was down during the removal of the filesystem has only its claim.
	claims := map[uuid.UUID]claim{s.r.ID: {Volume: "vg0/data", LogicalMount: s.r.Mount}}
	if next := nextStep(s.r.ID, nil, s.cluster, "n1", hostReport{}, claims); next.Kind != stepRelease || !next.Logical || next.Mount != s.r.Mount {
		t.Errorf("the step without a record is %+v", next)
	}
}

func TestANewFilesystemDoesNotInheritTheFailureOfItsName(t *testing.T) {
	s := newLogicalScene(t)
	s.failures = []lockspace.Failure{{Table: s.r.Format.Table, Disk: lockspace.Disk{UUID: uuid.NewString()}}}
	s.expect("", stepMount, "")
	s.failures[0].Disk.UUID = s.r.ID.String()
	s.expect("", "", "")
}
