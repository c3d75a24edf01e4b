package features

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func scratchRequest(purpose api.ScratchPurpose) api.ScratchCreate {
	return api.ScratchCreate{UUID: uuid.NewString(), Purpose: purpose, Size: 1 << 20}
}

func createScratch(p cluster.Caller, purpose api.ScratchPurpose) (s api.Scratch) {
	p.OK("POST", api.PathScratch, scratchRequest(purpose), &s)
	return s
}

// expectObjects waits until the cluster has exactly the given volumes and number of targets, and no deleted volume.
func expectObjects(t *testing.T, n *cluster.Node, targets int, volumes ...string) {
	t.Helper()
	testwait.Until(t, "the expected volumes and targets remain", time.Minute, func() (bool, string) {
		s, err := n.Status()
		var names []string
		for _, v := range s.Volumes {
			names = append(names, v.Name)
		}
		return err == nil && !s.Stale && len(s.Targets) == targets && slices.Equal(names, slices.Sorted(slices.Values(volumes))),
			cluster.JSON([]any{names, s.Targets})
	})
	var deleted api.List[api.DeletedVolume]
	if cluster.NewCaller(t, n.API()).OK("GET", api.RouteListDeletedVolumes.Path, nil, &deleted); len(deleted.Items) > 0 {
		t.Errorf("deleted volumes: %s", cluster.JSON(deleted))
	}
}

// TestScratchVolumes covers the creation, its refusals, the access list, and the deletion.
func TestScratchVolumes(t *testing.T) {
	t.Parallel()
	n := inprocess.New(t, 1).Up().Leader()
	p := cluster.NewCaller(t, n.API())
	q := scratchRequest(api.ScratchCheck)
	var s, again api.Scratch
	p.OK("POST", api.PathScratch, q, &s)
	if p.OK("POST", api.PathScratch, q, &again); cluster.JSON(s) != cluster.JSON(again) || s.UUID != q.UUID {
		t.Errorf("the request created %+v, and its repetition %+v", s, again)
	}
	for name, admitted := range map[string]bool{s.Initiator: true, "iqn.2026-11.test:other": false} {
		session, err := initiator.Login(t.Context(), s.Portals[0].Address, s.Target, initiator.Config{InitiatorName: name})
		if (err == nil) != admitted {
			t.Errorf("login of %s: %v", name, err)
		}
		if err == nil {
			_ = session.Close()
		}
	}
	if status, err := n.Status(); err != nil || cluster.Problem(status, api.ProblemVolumeSingleReplica, s.Name) != nil {
		t.Errorf("status reports the volume of a check: %s, %v", cluster.JSON(status.Problems), err)
	}
	p.OK("DELETE", api.PathScratch+"/"+s.UUID, nil, nil)
	expectObjects(t, n, 0)
	p.Fails("not_found", "DELETE", api.PathScratch+"/"+s.UUID, nil)
	p.Fails("not_found", "POST", api.PathScratch+"/"+s.UUID+"/renew", nil)

	// A user's volume imitates everything that a user can choose.
	imitation := p.CreateVolume(api.VolumeCreate{Name: s.Name, Size: 1 << 20, RequestID: "scratch:check:" + s.UUID,
		Labels: &api.Labels{api.LabelScratch: "deleting"}})
	p.Fails("refused", "DELETE", api.PathScratch+"/"+imitation.UUID, nil)
	p.Fails("not_found", "DELETE", api.PathScratch+"/"+s.Name, nil)
	id := uuid.NewString()
	for _, x := range []struct {
		want string
		api.ScratchCreate
	}{
		{"usage", api.ScratchCreate{UUID: "v1", Purpose: api.ScratchDrill, Size: 512}},
		{"usage", api.ScratchCreate{UUID: id, Purpose: "other", Size: 512}},
		{"usage", api.ScratchCreate{UUID: id, Purpose: api.ScratchDrill, Size: api.MaxScratchSize + 1}},
		{"exists", api.ScratchCreate{UUID: imitation.UUID, Purpose: api.ScratchDrill, Size: 512}},
		{"not_found", api.ScratchCreate{UUID: id, Purpose: api.ScratchDrill, Size: 512, Nodes: []string{"n9"}}},
		{"refused", api.ScratchCreate{UUID: id, Purpose: api.ScratchDrill, Size: 512, Replicas: 2}},
	} {
		if err := p.Try("POST", api.PathScratch, x.ScratchCreate, nil); err == nil || string(api.AsError(err).Code) != x.want {
			t.Errorf("%+v: %v", x, err)
		}
	}
	expectObjects(t, n, 0, s.Name)
}

// TestScratchVolumesInOtherUseAreKept checks that neither a request nor the expiry deletes them.
func TestScratchVolumesInOtherUseAreKept(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	n := c.Leader()
	p, own := cluster.NewCaller(t, n.API()), n.OpenTarget(t.Context(), "own")
	p.CreateVolume(api.VolumeCreate{Name: "db", Size: 1 << 20})
	uses := map[string]func(s api.Scratch) []string{
		"rename": func(s api.Scratch) []string { return []string{"volume rename " + s.Name + " renamed"} },
		"former LUN": func(s api.Scratch) []string {
			return []string{"lun create " + s.Name + " --target " + own + " --lun 1", "lun delete " + own + " 1 --yes"}
		},
		"second LUN":  func(s api.Scratch) []string { return []string{"lun create db --target " + s.Target} },
		"access list": func(s api.Scratch) []string { return []string{"acl add " + s.Target + " iqn.2026-11.test:host"} },
		"snapshot":    func(s api.Scratch) []string { return []string{"snapshot create " + s.Name + "@before"} },
		"label": func(s api.Scratch) []string {
			return []string{"volume label " + s.Name + " --remove " + api.LabelScratch}
		},
	}
	kept := []string{"db"}
	for _, name := range slices.Sorted(maps.Keys(uses)) {
		s := createScratch(p, api.ScratchCheck)
		for _, command := range uses[name](s) {
			if out, err := n.Command(t.Context(), "clusteradm "+command); err != nil {
				t.Fatalf("%s: %v\n%s", command, err, out)
			}
		}
		p.Fails("refused", "DELETE", api.PathScratch+"/"+s.UUID, nil)
		if name == "rename" {
			s.Name = "renamed"
		}
		kept = append(kept, s.Name)
	}
	createScratch(p, api.ScratchCheck) // its end shows that the others have expired too
	c.Advance(2 * api.ScratchLifetime)
	c.Settle()
	expectObjects(t, n, len(uses)+1, kept...)
}

// TestScratchVolumesExpire checks that the next leader deletes the volume of an abandoned check, and no other.
func TestScratchVolumesExpire(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	c.WaitForVoters()
	old := c.Leader()
	p := cluster.NewCaller(t, old.API())
	abandoned, renewed, drill := createScratch(p, api.ScratchCheck), createScratch(p, api.ScratchCheck), createScratch(p, api.ScratchDrill)
	if len(drill.Replicas) != 3 || len(drill.Portals) != 3 {
		t.Errorf("the default is not a replica on each node: %+v", drill)
	}
	old.KillControl()
	n := c.Leader()
	old.Start()
	p = cluster.NewCaller(t, n.API())
	c.Settle()
	expectObjects(t, n, 3, abandoned.Name, renewed.Name, drill.Name)
	for range 3 {
		p.OK("POST", api.PathScratch+"/"+renewed.UUID+"/renew", nil, nil)
		c.Advance(api.ScratchLifetime / 2)
		c.Settle()
	}
	expectObjects(t, n, 2, renewed.Name, drill.Name)
	s, err := n.Status()
	if err != nil || !slices.ContainsFunc(s.Advice, func(x api.Problem) bool { return x.Code == api.ProblemVolumeDrill && x.Name == drill.Name }) {
		t.Errorf("status does not name the drill: %s, %v", cluster.JSON(s.Advice), err)
	}
}
