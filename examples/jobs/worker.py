"""Does jobs, one after the other. Any number of workers can run, on any machine."""

import sys
import time

import bitacora_kv


def factors(number: int) -> list[int]:
    """Return the prime factors of a number."""
    found, divisor = [], 2
    while divisor * divisor <= number:
        if number % divisor:
            divisor += 1
        else:
            found.append(divisor)
            number //= divisor
    return [*found, number]


def work(kv: bitacora_kv.Client) -> bool:
    """Do the first job that no worker has. Return whether there was one."""
    for job in kv.keys("jobs/waiting/"):
        lock = job.replace("waiting", "taken")
        try:
            # If this worker dies, the lock expires after 5 s, and another worker repeats the job.
            with kv.lock(lock, ttl=5, wait=0), kv.transaction() as t:
                if job in t:
                    # The job is removed and its result is stored together, only once.
                    t[job.replace("waiting", "done")] = factors(t[job])
                    del t[job]
                    return True
        except bitacora_kv.Conflict:
            pass  # Another worker has this job, or has done it.
    return False


if __name__ == "__main__":
    kv = bitacora_kv.connect()
    while True:
        try:
            if not work(kv):
                time.sleep(0.2)
        except bitacora_kv.Error as error:
            # The job still waits, or it is done.
            print(f"a worker tries again: {error}", file=sys.stderr)
