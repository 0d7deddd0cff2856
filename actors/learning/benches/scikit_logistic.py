"""The scikit-learn side of logistic.rs. Prints [seconds, log loss, weights]."""

# mypy: disable-error-code="import-not-found,import-untyped"
import json
import sys
import timeit

import numpy as np
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler


def main(count: int, runs: int, path: str) -> None:
    values = np.fromfile(path, dtype="<f8")
    rows, labels = values[:-count].reshape(count, -1), values[-count:] > 0
    # Both sides standardize the features inside the timed call.
    model = make_pipeline(StandardScaler(), LogisticRegression())
    times = timeit.repeat(lambda: model.fit(rows, labels), number=1, repeat=runs)
    loss = log_loss(labels, model.predict_proba(rows))
    weights = model[1].coef_[0] / model[0].scale_
    print(json.dumps([min(times), loss, weights.tolist()]))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
