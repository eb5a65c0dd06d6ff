/* The C API of the Sealer and the Opener of stretto.security._frames: import the capsule FRAMES.
 *
 * These functions run no Python code and do not need the interpreter's lock. */
#include <stddef.h>
#include <stdint.h>

#define FRAMES "stretto.security._frames.api"
#define SEALED_START 16    /* bytes before a sealed frame's number */
#define SEALED_OVERHEAD 40 /* by how much a sealed frame is longer */

enum Opened { OPENED, CAME_BEFORE, CHANGED };

typedef struct {
    PyTypeObject *sealer, *opener;
    /* `out` gets size + SEALED_OVERHEAD bytes. Returns 0 if nothing may be sealed here, as in a forked child. */
    int (*seal)(PyObject *sealer, const uint8_t *frame, size_t size, uint8_t *out);
    /* `out` gets size - SEALED_OVERHEAD bytes, if that is positive. They count only after OPENED. */
    enum Opened (*open)(PyObject *opener, const uint8_t *sealed, size_t size, uint8_t *out);
    /* The SEALED_START bytes that all frames of a sealer begin with. */
    const uint8_t *(*start)(PyObject *sealer);
} Frames;
