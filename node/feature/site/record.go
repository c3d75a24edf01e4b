package site

import (
	"context"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
)

var stored = setting.Key[record]{Name: "site.recovery"}

// actionsSetting holds the actions of the record's items, by the key of the item. It is sealed, because
// the actions contain the secrets of the lost cluster.
const actionsSetting = settings.SealedPrefix + "site.actions"

// record is a recovery in the cluster state. The zero value means that there is none.
type record struct {
	api.SiteRecovery
	// Items replaces the items of the document. An item comes after all items that it needs.
	Items []item `json:"items"`
	// SavedIn is the repository that the saved configuration was read from.
	SavedIn string `json:"saved_in,omitempty"`
	// FirstSaved is the time of the configuration from which the first items were recovered, if an earlier run did that.
	FirstSaved time.Time `json:"first_saved,omitzero"`
	// Run is the ID of the job, or empty if no job is running.
	Run string `json:"run,omitempty"`
	// Confirmed is set if a confirmation has started the last job.
	Confirmed bool `json:"confirmed,omitempty"`
	// InUse is set by the first confirmation. Until then, the recovered objects may be those of a drill.
	InUse bool `json:"in_use,omitempty"`
	// LastSave is the sequence number of the lost cluster's newest save in Repository, whether or not it is readable.
	LastSave uint64 `json:"last_save,omitempty"`
}

// item is an object of the lost cluster, and the result of its recovery.
type item struct {
	api.SiteItem
	// Needs has the keys of the items that must be done first.
	Needs []string `json:"needs,omitempty"`
	// Outward is set if the item reaches outside this cluster, and so needs the confirmation.
	Outward bool `json:"outward,omitempty"`
	// Digest identifies the saved definition of an object that grants access, and is empty for other objects.
	Digest string `json:"digest,omitempty"`
	// Job is the ID of the job that restores a volume. Volume is the UUID of the result, and Identity is its
	// storage.Volume.IdentityUUID.
	Job      string `json:"job,omitempty"`
	Volume   string `json:"volume,omitempty"`
	Identity string `json:"identity,omitempty"`
	// Newest is the ID of the volume's newest usable backup in Repository at the time when its backup was chosen.
	Newest     string `json:"newest,omitempty"`
	Repository string `json:"repository,omitempty"`
}

// These are the kinds of the items that other items need.
const (
	kindTenant     = "tenant"
	kindVolume     = "volume"
	kindHost       = "host"
	kindAccount    = "account"
	kindTarget     = "target"
	kindService    = "service"
	kindShareUsers = "share-users"
)

// keyOf returns the key of an item, which also names the item in messages.
func keyOf(kind, name string) string { return kind + " " + name }

func (x *item) key() string { return keyOf(x.Kind, x.Name) }

// note adds a remark to the item's detail, unless the remark is empty or is already there.
func (x *item) note(text string) {
	if !strings.Contains(x.Detail, text) {
		x.Detail = strings.TrimPrefix(x.Detail+"; "+text, "; ")
	}
}

func (x *item) fail(why, next string) { x.State, x.Why, x.Next = api.SiteFailed, why, next }

// recoveredAs records the volume that replaces a lost volume.
func (x *item) recoveredAs(v *storage.Volume) {
	x.State, x.Volume, x.Identity = api.SiteDone, v.Config.UUID, v.IdentityUUID()
}

// volumeIn returns the current UUID of the item's volume, which changes with each restore in place.
func (x *item) volumeIn(s *storage.State) string {
	if v := s.VolumeByIdentity(x.Identity); v != nil {
		return v.Config.UUID
	}
	for id, v := range s.Deleted {
		if x.Identity != "" && v.IdentityUUID() == x.Identity {
			return id
		}
	}
	if v := s.Volumes[x.Volume]; v != nil && v.Replaced != nil && v.IdentityUUID() != x.Identity {
		return v.Replaced.By
	}
	return x.Volume
}

func (r *record) exists() bool { return r.ClusterUUID != "" }

func (r *record) document() api.SiteRecovery {
	doc := r.SiteRecovery
	doc.Running, doc.Items = r.Run != "", make([]api.SiteItem, len(r.Items))
	for i := range r.Items {
		doc.Items[i] = r.Items[i].SiteItem
	}
	return doc
}

// byKey returns the items by their keys. They are part of r.
func (r *record) byKey() map[string]*item {
	out := make(map[string]*item, len(r.Items))
	for i := range r.Items {
		out[r.Items[i].key()] = &r.Items[i]
	}
	return out
}

// list names the first items that have the given state.
func (r *record) list(state api.SiteItemState) string {
	var keys []string
	for i := range r.Items {
		if r.Items[i].State == state {
			keys = append(keys, r.Items[i].key())
		}
	}
	return abridge(keys)
}

func (r *recoverer) actionsVersion() uint64 {
	var value settings.Value
	r.Cluster().Read(func(v machines.View) { value, _ = v.Settings.Get(actionsSetting) })
	return value.Version
}

func (r *recoverer) storeActions(ctx context.Context, actions map[string]action) error {
	value, err := r.Keys.SealSetting(ctx, actionsSetting, nil, actions)
	if err == nil {
		_, err = r.Apply(ctx, settings.Set{Key: actionsSetting, Value: value, Version: r.actionsVersion()})
	}
	return err
}

func (r *recoverer) loadActions(ctx context.Context) (actions map[string]action, err error) {
	var sealed settings.Sealed
	var found bool
	r.Cluster().Read(func(v machines.View) { sealed, found = v.Settings.GetSealed(actionsSetting) })
	if found {
		err = r.Keys.OpenSetting(ctx, actionsSetting, sealed, &actions)
	}
	return actions, err
}

func (r *recoverer) dropActions(ctx context.Context) (err error) {
	if version := r.actionsVersion(); version != 0 {
		_, err = r.Apply(ctx, settings.Delete{Key: actionsSetting, Version: version})
	}
	return err
}
