package api

// ClusterConfImport is a cluster.conf to be imported. Nothing changes unless all of it
// can be.
type ClusterConfImport struct {
	File    string `json:"file"` // its name, for messages
	Text    string `json:"text"`
	Lenient bool   `json:"lenient,omitempty"` // pass over what cluster.conf or a fence agent does not know
	DryRun  bool   `json:"dry_run,omitempty"` // change nothing
}

// ClusterConfNote says what becomes of an option of a cluster.conf.
type ClusterConfNote struct {
	Line   int    `json:"line" yaml:"line"`
	Weight string `json:"weight" yaml:"weight"` // kept, changed, ignored, refused
	What   string `json:"what" yaml:"what"`     // "two_node=1"
	Text   string `json:"text" yaml:"text"`
}

// ClusterConfChange is the difference that an import makes to one thing.
type ClusterConfChange struct {
	Kind   string `json:"kind" yaml:"kind"` // fence-device, fence-methods
	Name   string `json:"name" yaml:"name"` // of the device, or of the node
	Action string `json:"action" yaml:"action"`
	// Was and Becomes are one line each, without secrets; Was is empty for what is new.
	Was     string `json:"was,omitempty" yaml:"was,omitempty"`
	Becomes string `json:"becomes" yaml:"becomes"`
}

// Actions of a ClusterConfChange.
const (
	ActionAdd    = "add"
	ActionChange = "change"
	ActionNone   = "none" // it is so already
)

// ClusterConfImported is what an import did, or would do.
type ClusterConfImported struct {
	APIVersion string              `json:"apiVersion" yaml:"apiVersion"`
	File       string              `json:"file" yaml:"file"`
	Cluster    string              `json:"cluster" yaml:"cluster"`               // of the file
	Version    int                 `json:"config_version" yaml:"config_version"` // of the file
	Done       bool                `json:"done" yaml:"done"`                     // false: nothing was changed
	Refused    bool                `json:"refused" yaml:"refused"`               // a note says why
	Notes      []ClusterConfNote   `json:"notes" yaml:"notes"`
	Changes    []ClusterConfChange `json:"changes" yaml:"changes"`
	Missing    []string            `json:"missing" yaml:"missing"` // nodes of the file that are no members
	Index      uint64              `json:"index" yaml:"index"`
}

// ClusterConfExport is what the cluster is, as a cluster.conf.
type ClusterConfExport struct {
	APIVersion string   `json:"apiVersion" yaml:"apiVersion"`
	Text       string   `json:"text" yaml:"text"`
	LeftOut    []string `json:"left_out" yaml:"left_out"` // secrets that the text lacks: "pdu1: password", "service db: mysql:test_passwd"
	Stale      bool     `json:"stale" yaml:"stale"`
	Index      uint64   `json:"index" yaml:"index"`
}
