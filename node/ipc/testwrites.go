package ipc

// DiskTestFeature is the name of the storage worker's DiskTestReport.
const DiskTestFeature = "disk-test"

// DiskTestReport is part of a lease renewal while the test writes to the node's volume directory fail.
type DiskTestReport struct {
	// Failure is the error of the last write.
	Failure string `json:"failure"`
}
