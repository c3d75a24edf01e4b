// Package nashost manages what a NAS service has on a node outside its processes: a directory in
// /run, a network namespace with a link, and the kernel's nfsd in that namespace. The services
// worker, the service supervisor and the file server (node/worker/nas) communicate through the
// directory, so each of them can be replaced or killed independently.
package nashost

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// root has the directory of each instance. Like an address, it belongs to the machine.
const root = "/run/blockhouse-nas"

// Instance is the directory of one NAS service on this node.
type Instance string

// Inside is the file server's own instance, which is mounted on /run in its mount namespace.
const Inside Instance = "/run"

// The entries of an Instance.
const (
	SettingsFile = "settings.json" // Settings
	ConfigFile   = "config.json"   // nasconf.Config
	StatusFile   = "status.json"   // Status
	ProblemFile  = "problem.json"  // a string with the finding of the last health check
	NetnsFile    = "netns"         // keeps the network namespace alive
	NfsdDir      = "nfsd"          // the control filesystem of the namespace's nfsd
	SnapshotsDir = "snapshots"     // a mount point for each snapshot volume

	LastServerFile    = "last-server.json"   // the LastServer that the cluster had when this server started
	ThisServerFile    = "this-server.json"   // the LastServer that the cluster is to record for this server
	UndecryptableFile = "undecryptable.json" // the users whose passwords the node cannot decrypt
)

// The ports of the protocols.
const (
	PortNFS = 2049
	PortSMB = 445
)

// ProtocolOf returns the name of the protocol on PortNFS or PortSMB.
func ProtocolOf(port uint16) string {
	if port == PortNFS {
		return "NFS"
	}
	return "SMB"
}

// Settings is the part of a file server's configuration that is fixed while the server runs.
type Settings struct {
	// Directory is the mount point of the volume.
	Directory string       `json:"directory"`
	Address   netip.Prefix `json:"address"`
	Routes    []Route      `json:"routes,omitempty"`
	NFS3      bool         `json:"nfs3,omitempty"`
	// ClientGroups makes nfsd use the groups that clients send.
	ClientGroups bool `json:"client_groups,omitempty"`
	// AcceptOwners is the token of the conflicts that an administrator has accepted.
	AcceptOwners string `json:"accept_owners,omitempty"`
	// AcceptRestore is the token of the ReadOnly that an administrator has lifted.
	AcceptRestore string `json:"accept_restore,omitempty"`
}

// Status is what a file server reports. It exists once the server is ready.
type Status struct {
	// Version is the version of the configuration that the server has last tried to apply.
	Version uint64 `json:"version"`
	// Error explains why a part of that configuration is not in effect.
	Error string `json:"error,omitempty"`
	// Problem is the content of ProblemFile, which the control process adds.
	Problem string `json:"problem,omitempty"`
	// Undecryptable is the content of UndecryptableFile, which the control process adds.
	Undecryptable []string `json:"undecryptable,omitempty"`
	// Failure explains why the server has stopped serving all shares, so that the service needs recovery.
	Failure string `json:"failure,omitempty"`
	// Failures explains why the server's own client cannot open a share, by the name of the share.
	Failures map[string]string `json:"failures,omitempty"`
	// ReadOnly describes the SMB clients that may not write.
	ReadOnly *ReadOnly `json:"read_only,omitempty"`
	// Ports lists the ports that are being served.
	Ports []uint16 `json:"ports,omitempty"`
	// Daemons has the PID of each daemon.
	Daemons map[string]int `json:"daemons,omitempty"`
	// Size and Free describe the filesystem, in bytes.
	Size int64 `json:"size"`
	Free int64 `json:"free"`
	// Filling is set when less than 10% of the filesystem is free, until 15% is free again.
	Filling bool `json:"filling,omitempty"`
	// Full lists the shares for whose quotas the same is true.
	Full []string `json:"full,omitempty"`
	// Shares and Users have the used bytes by name.
	Shares map[string]int64 `json:"shares,omitempty"`
	Users  map[string]int64 `json:"users,omitempty"`
	// Snapshots has the labels of the snapshots of each share.
	Snapshots map[string][]string `json:"snapshots,omitempty"`
	Clients   []Client            `json:"clients,omitempty"`
	// Files describes the permissions of the shares' files. A file server of release 0.3.0 reports none.
	Files *nasconf.FileStatus `json:"files,omitempty"`
	// Owners is the volume's record. A file server of release 0.3.0 reports none.
	Owners *nasconf.Owners `json:"owners,omitempty"`
	// Conflicts lists the accounts because of which the configuration is not in effect.
	Conflicts nasconf.Conflicts `json:"conflicts,omitempty"`
}

// Client is a connected client. NFS clients connect to the server, so they have no Share and User.
type Client struct {
	Protocol string `json:"protocol"` // "nfs" or "smb"
	Address  string `json:"address"`
	Share    string `json:"share,omitempty"`
	User     string `json:"user,omitempty"`
}

// At returns the instance of the service with the given address.
func At(a netip.Addr) Instance { return Instance(filepath.Join(root, a.String())) }

// Name returns the address of the instance's service.
func (in Instance) Name() string { return filepath.Base(string(in)) }

// Path returns the path of an entry.
func (in Instance) Path(names ...string) string {
	return filepath.Join(string(in), filepath.Join(names...))
}

// Read decodes a JSON file of the instance.
func (in Instance) Read(name string, v any) error {
	b, err := os.ReadFile(in.Path(name))
	if err != nil {
		return err
	}
	return json.Unmarshal(b, v)
}

// Write replaces a JSON file of the instance, which only root can read.
func (in Instance) Write(name string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return Replace(in.Path(name), b, 0o600)
}

// Replace replaces a file atomically, unless it already has the content. It does not sync the file.
func Replace(path string, content []byte, mode os.FileMode) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
		return nil
	}
	if err := durable.Replace(path, content, mode); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}
