package api

// PathVolumeKeys is the path for importing the master keys of encrypted volumes.
const PathVolumeKeys = "/v1/volume-keys" // POST VolumeKeyImport

// VolumeKeyImport adds the master keys of a saved cluster to this cluster, which can then open the
// encrypted replicas of the saved cluster. File is Saved.File.
type VolumeKeyImport struct {
	File       []byte `json:"file"`
	Passphrase string `json:"passphrase"`
}
