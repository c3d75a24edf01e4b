package api

// BackupLoss describes the data that a restore with SkipDamaged could not read.
type BackupLoss struct {
	// Bytes is the amount of the volume whose content at the time of the backup is unknown.
	Bytes int64 `json:"bytes"`
	// Ranges includes all those bytes, in ascending order. A lost byte has its value from an earlier backup
	// of the volume, or is zero. Beyond MaxLostRanges, the closest ranges are merged, and then also include
	// intact data.
	Ranges []LostRange `json:"ranges"`
}

// MaxLostRanges limits BackupLoss.Ranges.
const MaxLostRanges = 32

// LostRange is a range of a volume, in bytes.
type LostRange struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}
