"""Embeds WordNet's definitions with MiniLM, and finds the true neighbours of the queries by the cosine.

embeddings.py runs this in a process of its own, with the packages that it needs.
"""

import json
import random
import sys

import numpy
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

from .embeddings import CACHE, DIMENSIONS, NEIGHBOURS, QUERIES, WORDNET

MODEL = "Xenova/all-MiniLM-L6-v2"
BATCH_TEXTS = 32
# A row whose cosine is this close to the last neighbour's is a neighbour too, since rounding decides their order.
TIE = 1e-6


def definitions() -> list[str]:
    lines = [line for path in WORDNET.glob("data.*") for line in path.read_text().splitlines()]
    texts = sorted({line.partition(" | ")[2].partition('; "')[0].strip() for line in lines} - {""})
    random.Random(0).shuffle(texts)
    return texts


def embed(texts: list[str]) -> numpy.ndarray:
    onnxruntime.disable_telemetry_events()
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model_quantized.onnx"))
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_padding()

    vectors = numpy.empty((len(texts), DIMENSIONS), numpy.float32)
    # Texts of similar length need little padding.
    order = sorted(range(len(texts)), key=lambda at: len(texts[at]))
    for first in range(0, len(order), BATCH_TEXTS):
        batch = order[first : first + BATCH_TEXTS]
        encoded = tokenizer.encode_batch([texts[at] for at in batch])
        ids = numpy.array([text.ids for text in encoded])
        mask = numpy.array([text.attention_mask for text in encoded])
        tokens = model.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": numpy.zeros_like(ids)})[0]
        vectors[batch] = (tokens * mask[:, :, None]).sum(axis=1)
    return vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)


def main(rows: int) -> None:
    texts = definitions()
    if not NEIGHBOURS <= rows <= len(texts) - QUERIES:
        sys.exit(f"--embeddings must be from {NEIGHBOURS} to {len(texts) - QUERIES}, found {rows}")

    vectors = embed(texts[: QUERIES + rows])
    vectors.astype(">f4").tofile(CACHE / f"{rows}.vectors")

    cosines = vectors[:QUERIES].astype(float) @ vectors[QUERIES:].T
    neighbours = [numpy.flatnonzero(row >= numpy.sort(row)[-NEIGHBOURS] - TIE).tolist() for row in cosines]
    # This file marks the cache as complete.
    (CACHE / f"{rows}.json").write_text(json.dumps(neighbours))


if __name__ == "__main__":
    main(int(sys.argv[1]))
