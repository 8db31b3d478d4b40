package diagnosis

const (
	MaxExamined      = maxExamined
	SampleRows       = sampleRows
	WorkerPageQueues = workerPageQueues
)
