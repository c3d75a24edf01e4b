package api

// These are the paths for copying the contents of volumes out of and into the cluster.
const (
	PathExports = "/v1/exports"
	PathImports = "/v1/imports"
)

// Limits of one request of an export or an import, in bytes.
const (
	MaxTransfer    = 4 << 20 // of data
	MaxExtentRange = 1 << 30 // of the range whose extents are listed
)

// The kinds of tasks for images.
const (
	TaskExport TaskKind = "export" // reads a snapshot into an image, or serves it over NBD
	TaskImport TaskKind = "import" // fills a new volume from an image
)

const (
	pathExport = PathExports + "/{id}"
	pathImport = PathImports + "/{id}"
)

func init() {
	serve(
		Route{"POST", PathExports, ForOperators, ExportCreate{}, Export{}, "opens a snapshot for reading"},
		Route{"GET", pathExport + "/data", ForOperators, nil, nil,
			"returns ?length=N bytes, at most 4 MiB, from ?offset=N; both are multiples of the block size"},
		Route{"GET", pathExport + "/allocated", ForOperators, nil, ByteRanges{},
			"lists the ranges with data within ?length=N bytes, at most 1 GiB, from ?offset=N; the rest is zeroes"},
		Route{"GET", pathExport + "/changed", ForOperators, nil, ByteRanges{},
			"lists the ranges that may differ from the other snapshot within ?length=N bytes, at most 1 GiB, from ?offset=N"},
		Route{"POST", pathExport + "/progress", ForOperators, ExportProgress{}, Done{},
			"keeps the export's task and its temporary snapshot for three more minutes"},
		Route{"DELETE", pathExport, ForOperators, nil, Done{}, "removes the export's task and its temporary snapshot"},

		Route{"POST", PathImports, ForOperators, ImportCreate{}, Volume{},
			"creates a volume of zeroes that hosts cannot use yet; the volume's UUID is the ID of the import"},
		Route{"POST", pathImport + "/data", ForOperators, nil, Done{},
			"writes the body, at most 4 MiB, durably at ?offset=N; a block may be written again only with the same bytes"},
		Route{"POST", pathImport + "/finish", ForOperators, nil, Volume{}, "returns when hosts can use the volume"},
		Route{"DELETE", pathImport, ForOperators, nil, Done{}, "erases the volume of an unfinished import"},
		Route{"POST", PathVolumes + "/{name}/accept", ForAdmins, nil, Done{},
			"lets hosts use a volume whose import or restore was interrupted or abandoned"},
	)
}

// Binary reports whether the route carries the bytes of a volume instead of JSON, in the response of
// a GET or in the request of a POST.
func (r Route) Binary() bool { return r.Path == pathExport+"/data" || r.Path == pathImport+"/data" }

// ContinuesTransfer reports whether a client repeats the request throughout an export or an import.
// The audit log records only the beginning and the end of these operations.
func (r Route) ContinuesTransfer() bool { return r.Binary() || r.Path == pathExport+"/progress" }

// ExportCreate is the request to open a snapshot for reading.
type ExportCreate struct {
	Volume string `json:"volume"`
	// Snapshot is the name of the snapshot. If it is empty, the cluster takes a temporary snapshot.
	Snapshot string `json:"snapshot,omitempty"`
	// Since is the name of the snapshot to which the changed ranges refer, if they are needed.
	Since     string `json:"since,omitempty"`
	RequestID string `json:"request_id,omitempty"`
}

// Export is a snapshot that is open for reading.
type Export struct {
	// ID is valid at every node for as long as the snapshot exists.
	ID       string `json:"id"`
	Volume   string `json:"volume"`
	Snapshot string `json:"snapshot"`
	Since    string `json:"since,omitempty"`
	// Encrypted is set if the volume is encrypted at rest. The exported data never is.
	Encrypted bool `json:"encrypted,omitempty"`
	// Temporary is set if the snapshot is removed when the export ends.
	Temporary bool  `json:"temporary,omitempty"`
	Size      int64 `json:"size"`       // bytes
	BlockSize int   `json:"block_size"` // bytes
}

// ExportProgress reports that the client of an export is still running.
type ExportProgress struct {
	// Done is the offset that the client has reached, or 0 if the client does not read in order.
	Done int64 `json:"done,omitempty"`
}

// ByteRange is a part of a volume.
type ByteRange struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// ByteRanges lists parts of a volume in ascending order.
type ByteRanges struct {
	Ranges []ByteRange `json:"ranges"`
}

// ImportCreate is the request to create a volume that the client then fills.
type ImportCreate struct {
	// Volume describes the new volume. Store and IfNotExists are not allowed.
	Volume VolumeCreate `json:"volume"`
	// File names the image in the list of tasks.
	File string `json:"file,omitempty"`
}
