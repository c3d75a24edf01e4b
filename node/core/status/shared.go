package status

import "github.com/blockhouse-san/blockhouse/api"

// sharedAdvice returns the advice for a volume on shared disks, which another node can serve once
// the old primary can no longer write to it. It returns "" for other volumes.
func sharedAdvice(p View, v *api.Volume) (action, command string) {
	rec := p.Storage.Volumes[v.UUID]
	if rec == nil || !rec.Reaches() {
		return "", ""
	}
	if p.Leases[v.Primary].Left > 0 {
		if r := p.reportOf(v.Primary, v.UUID); r != nil && r.Lost {
			return "wait: another node that reaches the disks takes over; if none does, the command says why",
				"clusteradm volume handover " + v.Name
		}
		return "have another node serve it", "clusteradm volume handover " + v.Name
	}
	if w := p.Storage.Workers[v.Primary]; w != nil && w.Incarnation == "" {
		return "wait: another node that reaches the disks takes over; if none does, bring " + v.Primary + " back",
			"clusteradm volume status " + v.Name
	}
	return "wait until " + v.Primary + " is fenced by power; or reset it, and say so",
		"clusteradm fence_manual " + v.Primary
}
