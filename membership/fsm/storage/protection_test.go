package storage

import (
	"strings"
	"testing"
)

// attachAsHost returns the command with which the host "web" attaches a volume with its token.
func attachAsHost(volume string) DiskAttach {
	c := attachOf("web")
	c.Member, c.By = false, DiskCaller{Kind: ByHost, Name: "web", Key: strings.Repeat("a", 64)}
	c.Volume, c.Target, c.Account = volume, diskIQN+"."+volume, "disk:"+volume
	return c
}

// The leader enforces the rule in every format, and Apply enforces it from format 4.
func TestCopiesInheritProtection(t *testing.T) {
	t.Parallel()
	nothing := func(*lab, *Volume) {}
	export := func(l *lab, _ *Volume) {
		l.must(TargetCreate{Request: "t", IQN: otherIQN}, LunCreate{Request: "l", Target: otherIQN, Number: 1, Volume: volID})
	}
	unexport := func(l *lab, _ *Volume) { l.must(LunDelete{Target: otherIQN, Number: 1}) }
	fill := func(l *lab, v *Volume) { l.must(CloneFilled{v.Config.UUID, "n1"}, CloneFilled{v.Config.UUID, "n2"}) }
	for name, c := range map[string]struct {
		before, after      func(*lab, *Volume)
		refused3, refused4 bool
	}{
		"a free source":      {nothing, nothing, false, false},
		"a LUN":              {export, nothing, true, true},
		"a service":          {func(l *lab, _ *Volume) { l.BindUsers(fixedUsers{{Kind: UsedByService}}) }, nothing, true, true},
		"a tenant":           {func(l *lab, _ *Volume) { l.vol().Owner = "k8s" }, nothing, true, true},
		"another host":       {func(l *lab, _ *Volume) { l.must(attachOf("h1")) }, nothing, true, true},
		"the same host":      {func(l *lab, _ *Volume) { l.must(attachAsHost(volID)) }, nothing, false, false},
		"a former LUN":       {export, unexport, false, true},
		"a later LUN":        {nothing, export, true, true},
		"a LUN after a copy": {nothing, func(l *lab, v *Volume) { fill(l, v); export(l, v) }, true, false},
		"a copy of a copy":   {func(l *lab, _ *Volume) { l.vol().SourceAccess = SourceProtected }, nothing, true, true},
		"a restored source":  {func(l *lab, _ *Volume) { l.vol().Request = RestoreRequestPrefix + "1" }, nothing, true, true},
		"a token that names the copy": {export, func(l *lab, v *Volume) {
			l.must(HostChange{Name: "web", Key: strings.Repeat("a", 64), Restrict: true, Volumes: []string{v.Config.UUID}})
		}, false, false},
	} {
		for format, refused := range map[uint32]bool{3: c.refused3, 4: c.refused4} {
			l := newLab(t)
			l.members = members{format}
			l.must(HostSet{Name: "web", Key: strings.Repeat("a", 64)})
			c.before(l, nil)
			create := l.cloning()
			id := create.Volume.Config.UUID
			l.must(create, VolumeReady{UUID: id, Epoch: 1, Node: "n1"}, VolumeReady{UUID: id, Epoch: 1, Node: "n2"})
			c.after(l, l.s.Volumes[id])

			attach := attachAsHost(id)
			_, early := l.CheckAttach(&attach)
			if applied := l.do(attach); (early != nil) != refused || (applied != nil) != (refused && format == 4) {
				t.Errorf("%s, format %d: CheckAttach returned %v, and Apply returned %v", name, format, early, applied)
			}
		}
	}
}
