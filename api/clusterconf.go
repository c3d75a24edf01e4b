package api

// ClusterConfImport is a request to import a cluster.conf. Nothing changes unless the whole file
// can be imported.
type ClusterConfImport struct {
	File string `json:"file" audit:"show"` // file name, for messages
	Text string `json:"text" maxlen:"4194304"`
	// Lenient ignores options that are unknown to cluster.conf or to a fence agent.
	Lenient bool `json:"lenient,omitempty"`
	DryRun  bool `json:"dry_run,omitempty"` // change nothing
}

// ClusterConfNote describes how the import handles one option of a cluster.conf.
type ClusterConfNote struct {
	Line   int    `json:"line" yaml:"line"`
	Weight string `json:"weight" yaml:"weight"` // kept, changed, ignored, refused
	What   string `json:"what" yaml:"what"`     // "two_node=1"
	Text   string `json:"text" yaml:"text"`
}

// ClusterConfChange describes how an import changes one object.
type ClusterConfChange struct {
	Kind   string `json:"kind" yaml:"kind"` // fence-device, fence-methods
	Name   string `json:"name" yaml:"name"` // of the device, or of the node
	Action string `json:"action" yaml:"action"`
	// Was and Becomes describe the object before and after the import, each on one line and without
	// secrets. Was is empty for a new object.
	Was     string `json:"was,omitempty" yaml:"was,omitempty"`
	Becomes string `json:"becomes" yaml:"becomes"`
}

// Actions of a ClusterConfChange.
const (
	ActionAdd    = "add"
	ActionChange = "change"
	ActionNone   = "none" // already up to date
)

// ClusterConfImported describes what an import did, or would do.
type ClusterConfImported struct {
	APIVersion string              `json:"apiVersion" yaml:"apiVersion"`
	File       string              `json:"file" yaml:"file"`
	Cluster    string              `json:"cluster" yaml:"cluster"`               // of the file
	Version    int                 `json:"config_version" yaml:"config_version"` // of the file
	Done       bool                `json:"done" yaml:"done"`                     // false: nothing was changed
	Refused    bool                `json:"refused" yaml:"refused"`               // Notes has the reason
	Notes      []ClusterConfNote   `json:"notes" yaml:"notes"`
	Changes    []ClusterConfChange `json:"changes" yaml:"changes"`
	Missing    []string            `json:"missing" yaml:"missing"` // nodes in the file that are not members
	Index      uint64              `json:"index" yaml:"index"`
}

// ClusterConfExport is the cluster configuration in cluster.conf format.
type ClusterConfExport struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Text       string `json:"text" yaml:"text"`
	// LeftOut lists the secrets that are omitted from Text, such as "pdu1: password" or "service
	// db: mysql:test_passwd".
	LeftOut []string `json:"left_out" yaml:"left_out"`
	Stale   bool     `json:"stale" yaml:"stale"`
	Index   uint64   `json:"index" yaml:"index"`
}
