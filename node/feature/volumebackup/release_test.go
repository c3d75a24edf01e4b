package volumebackup

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// These types are the messages of pathStep in release 0.4.0, without the fields that
// TestNewFieldsOfAStepAreKnown lists. They must never change.
type (
	releasedPoll struct {
		Job     string        `json:"job,omitempty"`
		Attempt string        `json:"attempt"`
		Start   *releasedStep `json:"start,omitempty"`
		Cancel  bool          `json:"cancel,omitempty"`
	}
	releasedStep struct {
		Kind  string `json:"kind"`
		Store struct {
			Location  string `json:"location"`
			AccessKey string `json:"access_key,omitempty"`
			SecretKey string `json:"secret_key,omitempty"`
			Region    string `json:"region,omitempty"`
			CA        string `json:"ca,omitempty"`
		} `json:"store"`
		Access     releasedAccess   `json:"access"`
		Passphrase string           `json:"passphrase,omitempty"`
		Rate       int64            `json:"rate,omitempty"`
		Backup     string           `json:"backup,omitempty"`
		Alone      bool             `json:"alone,omitempty"`
		Checkpoint int64            `json:"checkpoint,omitempty"`
		Remove     []string         `json:"remove,omitempty"`
		Volume     string           `json:"volume,omitempty"`
		Snapshot   uint64           `json:"snapshot,omitempty"`
		Manifest   releasedManifest `json:"manifest,omitzero"`
		Base       struct {
			Backup   string `json:"backup"`
			Snapshot uint64 `json:"snapshot"`
		} `json:"base,omitzero"`
		MaxChain int `json:"max_chain,omitempty"`
	}
	releasedAccess struct {
		UUID string `json:"uuid"`
		Key  []byte `json:"key,omitempty"`
	}
	releasedManifest struct {
		ID       string    `json:"id"`
		Parent   string    `json:"parent,omitempty"`
		Time     time.Time `json:"time"`
		Cluster  string    `json:"cluster"`
		Schedule string    `json:"schedule,omitempty"`
		Volume   struct {
			Name      string `json:"name"`
			UUID      string `json:"uuid"`
			Size      int64  `json:"size"`
			BlockSize int    `json:"block_size"`
			Replicas  int    `json:"replicas"`
			Integrity bool   `json:"integrity,omitempty"`
			Encrypted bool   `json:"encrypted,omitempty"`
		} `json:"volume"`
		Stored int64 `json:"stored"`
	}
	releasedDamage struct {
		Backup  string `json:"backup"`
		Object  string `json:"object"`
		Problem string `json:"problem"`
	}
	releasedStatus struct {
		Progress struct {
			Done       int64 `json:"done,omitempty"`
			Size       int64 `json:"size,omitempty"`
			Resumed    int64 `json:"resumed,omitempty"`
			Checkpoint int64 `json:"checkpoint,omitempty"`
		} `json:"progress,omitzero"`
		Finished  bool            `json:"finished,omitempty"`
		Error     string          `json:"error,omitempty"`
		Permanent bool            `json:"permanent,omitempty"`
		Damage    *releasedDamage `json:"damage,omitempty"`
		Access    releasedAccess  `json:"access,omitzero"`
		Created   bool            `json:"created,omitempty"`
		Catalog   []struct {
			releasedManifest
			Incomplete bool            `json:"incomplete,omitempty"`
			Damage     *releasedDamage `json:"damage,omitempty"`
		} `json:"catalog,omitempty"`
		Written struct {
			releasedManifest
			WhyFull    string          `json:"why_full,omitempty"`
			BaseDamage *releasedDamage `json:"base_damage,omitempty"`
		} `json:"written,omitzero"`
		Chain []string `json:"chain,omitempty"`
	}
)

// convert encodes a message, and decodes it as a T. It fails if T does not have one of the fields.
func convert[T any](message any) (out T, _ error) {
	text, err := json.Marshal(message)
	if err != nil {
		return out, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&out)
	return out, err
}

// populate gives v and all of its fields a value other than zero, and adds their JSON paths to paths.
func populate(v reflect.Value, path string, paths map[string]bool) {
	paths[path] = true
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(1e9, 0).UTC()))
	case v.Kind() == reflect.Struct:
		for _, f := range reflect.VisibleFields(v.Type()) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if f.IsExported() && !f.Anonymous {
				populate(v.FieldByIndex(f.Index), path+"/"+name, paths)
			}
		}
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		populate(v.Elem(), path, paths)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		populate(v.Index(0), path, paths)
	case v.Kind() == reflect.String:
		v.SetString(path)
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(int64(len(paths)))
	case v.CanUint():
		v.SetUint(uint64(len(paths)))
	}
}

func populated[T any]() (value T, paths map[string]bool) {
	paths = map[string]bool{}
	populate(reflect.ValueOf(&value).Elem(), "", paths)
	return value, paths
}

// checkRoundTrip checks that the type Current has every field of the type Released, and that it adds no field
// to the message.
func checkRoundTrip[Released, Current any](t *testing.T) {
	t.Helper()
	want, _ := populated[Released]()
	current, err := convert[Current](want)
	must(t, err)
	if got, err := convert[Released](current); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and %v, want %+v", got, err, want)
	}
}

func TestStepKeepsTheFieldsOfTheRelease(t *testing.T) {
	checkRoundTrip[releasedPoll, stepPoll](t)
	checkRoundTrip[releasedStatus, stepStatus](t)
}

// Before you add a field to this list, make sure that the leader leaves it empty while a node may run
// release 0.4.0.
func TestNewFieldsOfAStepAreKnown(t *testing.T) {
	want := []string{
		"/start/ended_jobs", "/start/last", "/start/manifest/group", "/start/manifest/sequence",
		"/start/manifest/volume/identity", "/start/manifest/volume/settings", "/start/reader", "/start/related", "/start/salvage",
		"/start/save_data", "/start/select", "/start/store/proxy", "/start/store/session_token", "/start/store/virtual_hosted",
	}
	_, released := populated[releasedPoll]()
	_, current := populated[stepPoll]()
	got := slices.DeleteFunc(slices.Sorted(maps.Keys(current)), func(path string) bool {
		return released[path] || !released[path[:strings.LastIndex(path, "/")]]
	})
	if !slices.Equal(got, want) {
		t.Errorf("the further fields are %v, want %v", got, want)
	}
}

// namedLeader is a localLeader that knows its cluster.
type namedLeader struct{ localnode.Host }

func (namedLeader) Self() localnode.Self { return localnode.Self{Node: "n1", Cluster: "c"} }

func TestStepsDescribeTheVolumeAndCarryMarkers(t *testing.T) {
	v := &storage.Volume{Name: "db", Owner: "tenant", WriteThrough: true}
	v.Config.UUID = "v"
	snapshot := &storage.Snapshot{ID: 1, Group: []string{"v", "w"}}
	ended := jobOf(api.TaskBackupRestore, "r", "v")
	ended.State = api.TaskStopped
	r := &runner{Backups: backupsWith(t, map[string]*storage.Volume{}, ended), id: "job", current: *jobOf(api.TaskBackup, "r", "v")}
	r.Host = namedLeader{r.Host}
	if m := r.writeStep(v, snapshot, true).Manifest; m.Group == nil || m.Sequence == 0 || m.Volume.Identity.UUID != "v" ||
		m.Volume.AllSettings().Owner != "tenant" {
		t.Errorf("the manifest is only %+v", m)
	}
	for _, kind := range []stepKind{stepVerify, stepRestore, stepRemove} {
		if reflect.ValueOf(r.markersFor(kind)).IsZero() {
			t.Errorf("the step %s has no markers", kind)
		}
	}
}
