package volumekey

import (
	"encoding/json"

	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// ClusterKeyIn returns the cluster key in the contents of a node's node.json, or nil for any other
// file. FirstMaster derives the master key from it, unless the cluster has rotated its keys.
func ClusterKeyIn(file []byte) seal.Key {
	var node struct {
		Key seal.Key `json:"cluster_key"`
	}
	if json.Unmarshal(file, &node) != nil || len(node.Key) != seal.KeySize {
		return nil
	}
	return node.Key
}
