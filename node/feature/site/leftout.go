package site

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/fsrecord"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	isnsfeature "github.com/blockhouse-san/blockhouse/node/feature/isns"
	"github.com/blockhouse-san/blockhouse/node/feature/notify"
	"github.com/blockhouse-san/blockhouse/node/feature/schedules"
	"github.com/blockhouse-san/blockhouse/node/feature/users"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
)

// settingFates gives each setting's fate. A key that ends with a dot stands for all keys that it starts. A
// plan names a setting that is missing here, and a test requires an entry for each setting of this release.
var settingFates = map[string]string{
	policy.Labels.Name:          "recovered",
	policy.Healing.Name:         "recovered",
	policy.Defaults.Name:        "recovered",
	fsrecord.Setting:            "recovered",
	schedules.RecordPrefix:      "recovered",
	schedules.SharedSetting:     "recovered",
	notify.ReceiverPrefix:       "recovered",
	isnsfeature.ConfigSetting:   "recovered",
	isnsfeature.ExternalSetting: "recovered",
	isnsfeature.DomainPrefix:    "recovered",

	voters.ArbiterSetting:         "named in the plan",
	volumebackup.RepositoryPrefix: "named in the plan",
	users.HostNames.Name:          "named in the plan",
	isnsfeature.SetPrefix:         "named in the plan",
	users.SecretPrefix:            "named in the plan, with its user",

	"cluster.keys":                        "the new cluster has its own keys",
	settings.SealedPrefix + "volume-keys": "a restored volume is encrypted with a key of the new cluster",
	"saved.master-keys":                   "describes the keys of the lost cluster",
	"backup.":                             "the new cluster starts its own chains of backups",
	schedules.ItemsPrefix:                 "describes runs of the lost cluster",
	"isns.last":                           "clients register again",
	"isns.entity.":                        "clients register again",

	voters.VotersSetting:           "describes the lost nodes",
	"node.":                        "describes the lost nodes",
	"nodes.drained":                "describes the lost nodes",
	"nodes.evacuating":             "describes the lost nodes",
	"nodes.stopping":               "describes the lost nodes",
	"nodes.replacing":              "describes the lost nodes",
	"web.consoles":                 "describes the lost nodes",
	"placement.rebalance":          "describes the lost replicas",
	"placement.rebalance-finished": "describes the lost replicas",
	"volumes.differences":          "describes the lost replicas",
	"volumes.unverified":           "describes the lost replicas",
	"volumes.verifications":        "describes the lost replicas",
	"aborted-rollbacks":            "describes the lost replicas",
	"shares.last-servers":          "the restored volumes have their addresses, so all their SMB clients become read-only",
	"erasure.pause":                "describes the lost replicas",
	"services.lock":                "describes maintenance of the lost cluster",
	"problems.acknowledged":        "describes problems of the lost cluster",
	"notify.record.":               "describes problems of the lost cluster",
	stored.Name:                    "describes an earlier recovery",
	actionsSetting:                 "describes an earlier recovery",
}

func hasFate(key string) bool {
	for known := range settingFates {
		if known == key || strings.HasSuffix(known, ".") && strings.HasPrefix(key, known) {
			return true
		}
	}
	return false
}

// addLeftOut names what users have configured and the recovery does not recreate.
func (p *planner) addLeftOut() {
	p.leaveOutNodes()
	p.leaveOutCredentials()
	known := slices.Collect(maps.Values(volumebackup.RepositoriesIn(p.here.settings)))
	for name, r := range sorted(volumebackup.RepositoriesIn(p.lost.settings)) {
		if !slices.ContainsFunc(known, func(other api.Repository) bool { return other.UUID == r.UUID }) {
			p.leaveOut("repository", name, "this cluster does not know the repository at "+r.Location,
				"clusteradm backup repository add --help")
		}
	}
	snapshots, deleted := 0, len(p.lost.storage.Deleted)
	for _, v := range p.lost.storage.Volumes {
		snapshots += len(slices.DeleteFunc(slices.Clone(v.Snapshots), func(s storage.Snapshot) bool { return s.Purpose == storage.ForBackup }))
		if v.IsHidden() {
			deleted++
		}
	}
	if snapshots > 0 {
		p.leaveOut("snapshots", "all", fmt.Sprintf("backups do not contain the snapshots of a volume; there were %d", snapshots), "")
	}
	if deleted > 0 {
		p.leaveOut("deleted-volumes", "all", fmt.Sprintf("deleted volumes are not restored; there were %d", deleted),
			advice.Run("backup list %s", p.Repository))
	}
	for _, key := range p.lost.settings.Keys() {
		if !hasFate(key) {
			p.leaveOut("setting", key, "this release cannot recover the setting", "")
		}
	}
}

// leaveOutNodes names what belongs to the lost machines. A fence method could power off a node of the
// original site, so not even the confirmation recovers it (SAFETY §13.1).
func (p *planner) leaveOutNodes() {
	for _, d := range p.lost.devices {
		p.leaveOut("fence-device", d.Name, "it controls the lost machines", "clusteradm fence device --help")
	}
	for _, w := range p.lost.methods {
		if len(w.Ways) > 0 {
			p.leaveOut("fence-method", w.Node, "it controls a lost machine", "clusteradm fence method --help")
		}
	}
	if v := p.lost.settings.Values[voters.ArbiterSetting]; v != nil && v.Value != "" {
		p.leaveOut("arbiter", "settings", "the arbiter belongs to the lost cluster", "clusteradm quorum --help")
	}
	secrets := p.lost.members.SecretsForAll
	for _, m := range p.lost.members.List() {
		for _, portal := range m.Portals {
			p.leaveOut("portal", m.Name+"/"+portal, "the address belongs to a lost node", "clusteradm portal --help")
		}
		secrets = secrets || m.Secret != nil
	}
	if secrets && !p.here.members.SecretsForAll {
		p.leaveOut("node-chap", "all", "the secrets belong to the lost nodes", "clusteradm node chap --help")
	}
	var names map[string]string
	p.decode(users.HostNames.Name, &names)
	for name := range sorted(names) {
		p.leaveOut("web-name", name, "the name refers to the lost nodes", advice.Run("web name add %s", name))
	}
}

// leaveOutCredentials names the users, and the hosts of tenants. The lost cluster's authority has signed their certificates,
// and a repository does not have its key.
func (p *planner) leaveOutCredentials() {
	for name, u := range sorted(p.lost.access.Users) {
		if _, exists := p.here.access.Users[name]; !exists {
			p.leaveOut("user", name, "the certificates and the console login of this "+u.Role+" are no longer valid",
				"clusteradm user create --help")
		}
	}
	managed := map[string]int{}
	for _, h := range p.lost.storage.Hosts {
		if h.Tenant != "" {
			managed[h.Tenant]++
		}
	}
	for tenant, n := range sorted(managed) {
		p.leaveOut("tenant-hosts", tenant, fmt.Sprintf("the tenant must register its hosts again; there were %d", n), "")
	}
}
