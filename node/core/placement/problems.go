package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Problems returns the problems of groups and the advice about the paths of hosts. The hosts that are cut
// off are a problem of their volume instead (see Planner.Observe).
func (p *Paths) Problems(nodes []StorageNode) (out []api.Problem) {
	for _, g := range p.groups {
		if g.split() {
			out = append(out, p.splitProblem(g, nodes))
		} else if x, found := groupStandbyAdvice(g); found {
			out = append(out, x)
		}
	}
	return slices.Concat(out, p.replacementAdvice(nodes), p.hostAdvice(), p.multipathAdvice())
}

func (p *Paths) splitProblem(g *group, nodes []StorageNode) api.Problem {
	r := p.reunite(g, p.rank(g.volumes[0], nodes))
	x := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemTargetGroupSplit, Kind: "target", Name: g.Targets[0],
		What:  "the volumes behind " + g.Addresses[0] + " have different primaries, so hosts cannot use all of them",
		Cause: r.conflict, Action: r.action, Command: r.command}
	if r.conflict == "" || slices.ContainsFunc(g.volumes, isMoving) {
		x.Severity, x.Cause = api.HealthOK, "the volumes are moving to one node"
		x.Action, x.Command = "wait a few seconds", "clusteradm volume list"
	}
	return x
}

func isMoving(v *storage.Volume) bool {
	return !v.Stay && v.Config.Preferred != "" && v.Config.Preferred != v.Config.Primary
}

// groupStandbyAdvice reports a group with replicated volumes that have no second node in common.
func groupStandbyAdvice(g *group) (x api.Problem, found bool) {
	primary, second := g.volumes[0].Config.Primary, ""
	for _, node := range slices.Sorted(maps.Keys(g.replicas)) {
		if node != primary && g.replicas[node] > g.replicas[second] {
			second = node
		}
	}
	i := slices.IndexFunc(g.volumes, func(v *storage.Volume) bool { return !v.Shown(second) })
	if second == "" || i < 0 {
		return x, false
	}
	x = api.Problem{Severity: api.HealthOK, Code: api.ProblemTargetGroupNoStandby, Kind: "target", Name: g.Targets[0],
		What:  "the volumes behind " + g.Addresses[0] + " cannot fail over together",
		Cause: "only " + primary + " has a replica of all of them; volume " + g.volumes[i].Name + " has none on " + second}
	x.Action, x.Command = replicaAdvice(g.volumes[i], second, g)
	return x, true
}

// replacementAdvice reports the replacements that wait for a host or a group. The feature of the disks
// reports the attached hosts.
func (p *Paths) replacementAdvice(nodes []StorageNode) (out []api.Problem) {
	for _, v := range p.usedVolumes() {
		for _, old := range slices.Sorted(maps.Keys(v.Replacing)) {
			why := p.replacementWaits(v, nodes, old)
			attached := slices.ContainsFunc(p.BlockingHosts(v, nodes, old), func(name string) bool { return v.Disk.Host(name) != nil })
			if why != "" && !attached && v.Config.InSync(v.Replacing[old]) {
				out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemVolumeReplacementWaits,
					Kind: "volume", Name: v.Name,
					What:  "the replica of volume " + v.Name + " on " + old + " has been replaced, but is still needed",
					Cause: why, Action: "resolve the cause; the old replica is then removed automatically",
					Command: advice.Run("volume status %s", v.Name)})
			}
		}
	}
	return out
}

// missingPath identifies one kind of advice about one target.
type missingPath struct {
	code   api.ProblemCode
	target string
}

// hostAdvice names, for each target, the running hosts without a path to a primary or to a standby.
func (p *Paths) hostAdvice() (out []api.Problem) {
	causes := map[missingPath]map[string]string{} // by host
	for _, v := range p.usedVolumes() {
		for _, h := range p.hostsOf(v) {
			code, cause := p.missingPathOf(v, &h)
			key := missingPath{code, h.target}
			if code == "" || causes[key][h.name] != "" {
				continue
			}
			if causes[key] == nil {
				causes[key] = map[string]string{}
			}
			causes[key][h.name] = cause
		}
	}
	for key, byHost := range causes {
		x := api.Problem{Severity: api.HealthOK, Code: key.code, Kind: "target", Name: key.target,
			What:    "a host of target " + key.target + " has no path to fail over to",
			Cause:   listCauses(byHost),
			Action:  "log the host in to the portal of each node with a replica and use multipath, or give the target a floating address",
			Command: "clusteradm session list"}
		if key.code == api.ProblemTargetNoPrimaryPath {
			x.What = "a host of target " + key.target + " has no path to a primary"
		}
		if p.view.Storage.Targets[key.target].Disk != "" {
			x.Action = "if this persists, check the host's network, and attach the disk again on the host"
		}
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return cmp.Compare(a.What, b.What) })
	return out
}

// missingPathOf returns the code and the cause of the advice about one host of a volume, or empty strings.
func (p *Paths) missingPathOf(v *storage.Volume, h *host) (api.ProblemCode, string) {
	c := &v.Config
	if h.address || h.floats || !p.served(v) {
		return "", ""
	}
	if h.misses(c.Primary) && !h.uses {
		return api.ProblemTargetNoPrimaryPath, fmt.Sprintf("%s is not logged in to %s, which serves volume %s", h.name, c.Primary, v.Name)
	}
	standbys := slices.DeleteFunc(v.Paths(p.view.Members.Storage()), func(n string) bool {
		return n == c.Primary || p.view.Leases[n].Left <= 0 || !p.canServe(v, n)
	})
	if len(standbys) > 0 && h.dependsOn(c.Primary) && !slices.ContainsFunc(standbys, h.reaches) {
		return api.ProblemTargetNoStandbyPath, fmt.Sprintf("%s is not logged in to %s, where volume %s would fail over",
			h.name, strings.Join(standbys, " or "), v.Name)
	}
	return "", ""
}

// multipathAdvice names, for each target, the hosts that have several paths, but use a standby path as a
// disk. hostAdvice covers the hosts with one path.
func (p *Paths) multipathAdvice() (out []api.Problem) {
	for _, target := range slices.Sorted(maps.Keys(p.logins)) {
		causes := map[string]string{}
		for name, logins := range p.logins[target] {
			if cause := standbyMistake(logins); cause != "" {
				causes[name] = name + " " + cause
			}
		}
		if len(causes) > 0 {
			out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemTargetNoMultipath, Kind: "target", Name: target,
				// The summary of status omits the cause of advice, so What names the hosts.
				What:  "a host uses target " + target + " without multipath: " + listCauses(causes),
				Cause: "only the primary of a volume serves I/O, and the host treats each path as a separate disk",
				Action: "set up multipath on the host with the settings that this command prints, and use the device in " +
					"/dev/mapper; or give the target a floating address",
				Command: "clusteradm multipath conf"})
		}
	}
	return out
}

// standbyMistake describes how the sessions of one initiator show that it has no multipath, or returns "".
func standbyMistake(logins []login) string {
	for _, l := range logins {
		elsewhere := func(o login) bool { return o.node != l.node }
		// Some multipath drivers do not poll a standby path, but every one retries on another path.
		retried := func(o login) bool { return elsewhere(o) && o.transferred }
		switch {
		case l.floating || !l.standbyRepeated && !l.standbyFailed || !slices.ContainsFunc(logins, elsewhere):
		case l.standbyRepeated:
			return "keeps sending I/O to its standby path to " + l.node
		case !slices.ContainsFunc(logins, retried):
			return "got an I/O error on its standby path to " + l.node + ", and has not tried another path"
		}
	}
	return ""
}

// maxNamedHosts limits the hosts that one problem names.
const maxNamedHosts = 5

func listCauses(byHost map[string]string) string {
	var causes []string
	for _, name := range slices.Sorted(maps.Keys(byHost)) {
		causes = append(causes, byHost[name])
	}
	if more := len(causes) - maxNamedHosts; more > 0 {
		causes = append(causes[:maxNamedHosts], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(causes, "; ")
}
