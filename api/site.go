package api

import "time"

// PathSiteRecovery is the path of the recovery of a lost cluster from its backup repository.
const PathSiteRecovery = "/v1/site-recovery"

// These are the routes for the recovery of a site. Browsers cannot change a recovery, because a new
// cluster has no console yet.
var (
	RouteGetSiteRecovery  = declare[None, SiteRecovery]("GET", PathSiteRecovery, ForAdmins, view, "")
	RoutePlanSiteRecovery = declare[SiteRecover, SiteRecovery]("POST", PathSiteRecovery+"/plan", ForAdmins,
		shellOnly.largeBody(), "changes nothing")
	RouteRecoverSite = declare[SiteRecover, SiteRecovery]("POST", PathSiteRecovery, ForAdmins,
		shellOnly.largeBody(), "starts or resumes the recovery, and does not wait for it")
	RouteConfirmSiteRecovery = declare[None, SiteRecovery]("POST", PathSiteRecovery+"/confirm", ForAdmins,
		shellOnly, "starts the items that could harm the original site, and does not wait for them")
	RouteForgetSiteRecovery = declare[None, Done]("DELETE", PathSiteRecovery, ForAdmins,
		shellOnly, "the recovered objects stay")
)

// SiteRecover recreates the objects of a cluster from its saved configuration and its backups.
type SiteRecover struct {
	Repository string `json:"repository" audit:"show"`
	// Cluster is the name or the UUID of the lost cluster. It is required if the repository has several.
	Cluster string `json:"cluster,omitempty" audit:"show"`
	// Nodes maps nodes of the lost cluster to nodes of this cluster. Every other node keeps its name if this
	// cluster has that name, and is dropped otherwise.
	Nodes []SiteNode `json:"nodes,omitempty"`
	// UseVolumes names existing volumes that replace the lost volumes with the same names.
	UseVolumes []string `json:"use_volumes,omitempty" audit:"show"`
	// Newest restores each volume from its newest backup, even if the volumes of a service then show
	// different moments.
	Newest bool `json:"newest,omitempty"`
	// At leaves out the saves, backups and replicas that may be newer than this time.
	At time.Time `json:"at,omitzero"`
	// Plan is SiteRecovery.Plan of the plan that the user has accepted. If it is set, the recovery is
	// refused if the plan has changed.
	Plan string `json:"plan,omitempty" audit:"show"`
}

// SiteNode names the node that replaces a lost node.
type SiteNode struct {
	Old string `json:"old" audit:"show"`
	New string `json:"new" audit:"show"`
}

// SiteRecovery is the plan, the progress or the result of the recovery of a site.
type SiteRecovery struct {
	// Cluster and ClusterUUID identify the lost cluster, and Saved is the time of its saved configuration.
	Cluster     string    `json:"cluster"`
	ClusterUUID string    `json:"cluster_uuid"`
	Saved       time.Time `json:"saved"`
	Repository  string    `json:"repository"`
	// Plan identifies the content of the plan.
	Plan string `json:"plan"`
	// Running is set while the cluster works on the pending items.
	Running  bool       `json:"running"`
	Warnings []string   `json:"warnings,omitempty"`
	Items    []SiteItem `json:"items"`
}

// Count returns the number of items that have the given state.
func (r *SiteRecovery) Count(state SiteItemState) (n int) {
	for i := range r.Items {
		if r.Items[i].State == state {
			n++
		}
	}
	return n
}

// SiteItemState is the state of a SiteItem.
type SiteItemState string

// The states of an item.
const (
	SitePending  SiteItemState = "pending"
	SiteDone     SiteItemState = "done"
	SiteFailed   SiteItemState = "failed"    // repeating the command retries the item
	SiteWaiting  SiteItemState = "waiting"   // needs the confirmation that the original site is gone
	SiteNoBackup SiteItemState = "no-backup" // a volume that has no usable backup
	SiteLeftOut  SiteItemState = "left-out"  // the recovery does not recreate the object
)

// SiteItem is one object of the lost cluster.
type SiteItem struct {
	// Kind is the type of the object, such as "volume", "target" or "service".
	Kind  string        `json:"kind"`
	Name  string        `json:"name"`
	State SiteItemState `json:"state"`
	// Backup is the ID of the backup from which a volume is restored.
	Backup string `json:"backup,omitempty"`
	// Detail describes what the recovery does with the object, and how the result differs from the original.
	Detail string `json:"detail,omitempty"`
	// Why explains why the item is not recovered or makes no progress, and Next suggests a fix.
	Why  string `json:"why,omitempty"`
	Next string `json:"next,omitempty"`
}
